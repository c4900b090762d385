package raidstorage

// A late blob that is written in place can stall for longer than blobSettleTime, and is then
// copied truncated. So the source of each copy is watched for a while. A copy is replaced only
// if the source has grown and still starts with the copy's contents. Any other change may be
// damage to the source, and is left to a verification.

import (
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/deadline"
)

const (
	blobWatchTime   = 24 * time.Hour // since the source last changed
	maxWatchedBlobs = 100_000        // the latest copies
)

// watchedBlob is a copy of a late blob.
type watchedBlob struct {
	LostBlob
	source, target string // backend names
	stamp          string // of the source file, when it was last compared or copied
	changed        time.Time
}

// watchBlob records that a blob was copied from source to target.
func (m *Mirror) watchBlob(b LostBlob, source blobHolder, target *session) {
	watched := append(m.missing.watched, watchedBlob{b, source.b.cfg.Name, target.b.cfg.Name, source.stamp, time.Now()})
	m.missing.watched = watched[max(0, len(watched)-maxWatchedBlobs):]
}

// checkWatchedBlobs completes the copies whose source has grown. It yields to packs, recoveries
// and configuration changes, and returns the last error.
func (m *Mirror) checkWatchedBlobs() (failure error) {
	m.missing.watched = slices.DeleteFunc(m.missing.watched, func(w watchedBlob) bool { return time.Since(w.changed) > blobWatchTime })
	if len(m.missing.watched) == 0 {
		m.missing.watched = nil
		return nil
	}
	ctx, cancel := context.WithCancel(m.ctx)
	defer cancel()
	shared, err := m.exclusion.yielding(ctx, "check of missing blobs", cancel, func(string) {})
	if err != nil {
		return err
	}
	defer m.exclusion.leave(shared)
	for i := 0; i < len(m.missing.watched) && ctx.Err() == nil; i++ {
		if err := m.checkWatchedBlob(ctx, &m.missing.watched[i]); err != nil {
			failure = err
		}
	}
	return failure
}

func (m *Mirror) checkWatchedBlob(ctx context.Context, w *watchedBlob) error {
	sessions, _ := m.blobSessions(m.view.Load(), w.TID)
	var pair []*session
	for _, name := range []string{w.source, w.target} {
		if i := slices.IndexFunc(sessions, func(s *session) bool { return s.b.cfg.Name == name }); i >= 0 {
			pair = append(pair, sessions[i])
		}
	}
	c, err := m.locateBlob(ctx, pair, w.LostBlob)
	if err != nil || len(c.holders) < 2 || c.holders[0].stamp == w.stamp {
		return err
	}
	b, source, target := w.LostBlob, c.holders[0], c.holders[1]
	w.changed = time.Now()
	err = deadline.Do(ctx, m.blobPolicy(), func(ctx context.Context) error {
		return m.completeBlob(ctx, b, source, target)
	})
	if err == nil {
		w.stamp = source.stamp
	}
	return err
}

// completeBlob replaces target's file if it is a proper prefix of source's.
func (m *Mirror) completeBlob(ctx context.Context, b LostBlob, source, target blobHolder) error {
	copied, err := target.sum(ctx, b)
	if err != nil {
		return err
	}
	blob, err := source.open(ctx, b)
	if err != nil {
		return err
	}
	defer blob.Close()
	prefix, err := SumBlob(ctx, io.LimitReader(deadline.Reader(ctx, blob), copied.Size))
	if err != nil {
		return err
	}
	if prefix != copied {
		m.cfg.Logger.Warn("blob changed after it was copied", "oid", b.OID, "tid", b.TID,
			"source", source.b.cfg.Name, "backend", target.b.cfg.Name, "hint", "run zeoraid verify -blobs")
		return nil
	}
	switch _, err := io.ReadFull(deadline.Reader(ctx, blob), make([]byte, 1)); {
	case errors.Is(err, io.EOF):
		return nil
	case err != nil:
		return err
	}
	return copyBlob(ctx, b, []blobHolder{source}, target)
}
