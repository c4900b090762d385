package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/backoff"
)

// How long a pack waits for the backup (rule K11).
const (
	packLimitWait        = time.Minute
	packLimitUnknownWait = 5 * time.Second // enough for an archiver that has just started
	packLimitPoll        = 50 * time.Millisecond
)

// applyLimit waits for the backup, and lowers the pack time to what is archived. It runs before the
// pack excludes recoveries, so that a stalled backup cannot delay them.
func (p *packRun) applyLimit(ctx context.Context) error {
	m, v := p.m, p.m.view.Load()
	need := min(p.opts.Through, v.last)
	if m.cfg.PackLimit == nil || p.opts.IgnoreBackup {
		return nil
	}
	// A ZEO server also removes the later blobs of an object that was unreachable at the pack time,
	// and only a native backend can detect such an object. Without one, no earlier time is safe.
	unchecked := p.opts.GC && !slices.ContainsFunc(v.sessions, native)
	if unchecked {
		need = v.last
	}
	archived, err := p.awaitBackup(ctx, need)
	if err != nil {
		return err
	}
	if archived < need {
		if u := m.unfinished(); unchecked || p.opts.Decided || u != nil && archived < u.Through {
			return packRefusal(fmt.Errorf("the backup has reached %v, but must reach %v", archived, need))
		}
		if m.hasNonNative(v) { // such a backend rounds the pack time up
			archived -= min(archived, packMargin)
		}
		p.limited = true
		m.cfg.Logger.Warn("pack time lowered because the backup is behind", "tid", archived, "requested", need)
	}
	p.opts.Through = min(p.opts.Through, archived) // also bounds later attempts, which see newer commits
	return nil
}

// awaitBackup returns the archived tid when it has reached need, or when the wait is over.
func (p *packRun) awaitBackup(ctx context.Context, need TID) (TID, error) {
	start := time.Now()
	for first := true; ; first = false {
		archived, err := p.m.cfg.PackLimit()
		if err == nil && archived == 0 && need > 0 {
			err = errors.New("no transaction is archived yet")
		}
		switch waited := time.Since(start); {
		case err != nil && waited >= packLimitUnknownWait:
			return 0, packRefusal(fmt.Errorf("the progress of the backup is unknown: %w", err))
		case err == nil && (archived >= need || waited >= packLimitWait):
			return archived, nil
		case first:
			p.m.emit(Event{Kind: EventPack, Pack: &PackProgress{Phase: PackWaiting, Reason: "the backup", Started: p.m.now(), Through: need, Garbage: -1}})
		}
		if err := backoff.Sleep(ctx, packLimitPoll); err != nil {
			return 0, err
		}
	}
}

// packRefusal names the way out in its text, because a ZEO client can be sent no separate hint.
func packRefusal(cause error) error {
	return &UnavailableError{Err: fmt.Errorf("pack refused: %w; repair the backup, or run zeoraid pack -ignore-backup", cause)}
}
