package raidstorage

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"iter"
	"slices"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/mirror/heal"
)

// A file backend repairs itself within the read that meets the damage; see package heal. It accepts only what
// satisfies its own sums, so every open storage is a source, whatever its state. That read may belong to a vote, a
// pack or the start, so this file takes only locks that guard memory.

var _ heal.Peers = (*backend)(nil)

// Sources implements heal.Peers.
func (b *backend) Sources(ctx context.Context) iter.Seq2[heal.Source, error] {
	return func(yield func(heal.Source, error) bool) {
		m := b.m
		// Archives and some backends become reachable only after the start, which therefore must not wait for them.
		starting := !m.healing.started.Load() && !m.closing()
		for _, other := range b.peers(ctx, starting) {
			switch s := other.session; {
			case s != nil && !s.timedOut.Load():
				for _, source := range s.replica.Sources() {
					if !other.isInSyncSet() {
						source = heal.Outsider{Source: source}
					}
					if !yield(source, nil) {
						return
					}
				}
			case starting || other.role.Actual == RoleSpare:
			case !yield(nil, &UnavailableError{Err: fmt.Errorf("backend %s may have an intact copy, but is %v", other.name, other.state)}):
				return
			}
		}
		if starting {
			return
		}
		for _, source := range m.archiveSources() {
			if !yield(heal.Outsider{Source: source}, nil) {
				return
			}
		}
		if m.healing.outer != nil {
			m.healing.outer.Sources(ctx)(yield)
		}
	}
}

// reading returns the context in which the start examines the open backends. A single one has no source yet. It would
// take its damage for lost, and serve that to the first clients although a backup or an absent backend is intact.
func (st *startup) reading(ctx context.Context) context.Context {
	if open := slices.DeleteFunc(st.m.snapshots(), func(s snapshot) bool { return s.session == nil }); len(open) < 2 {
		return heal.WithMode(ctx, heal.Unchecked)
	}
	return ctx
}

// isInSyncSet reports whether the membership record lists the backend as in sync, which it does even during the start.
func (s snapshot) isInSyncSet() bool {
	return s.record != nil && slices.Contains(s.record.InSync, s.name)
}

// peers returns the other backends, in the order of Sources.
func (b *backend) peers(ctx context.Context, starting bool) []snapshot {
	if starting {
		b.awaitPeers(ctx)
	}
	cost := func(s snapshot) int {
		switch {
		case !s.isInSyncSet():
			return 3
		case !s.serving():
			return 2
		case s.session.remote != nil && !s.backend.cfg.Near:
			return 1
		}
		return 0
	}
	others := slices.DeleteFunc(b.m.snapshots(), func(s snapshot) bool { return s.backend == b })
	slices.SortStableFunc(others, func(x, y snapshot) int { return cost(x) - cost(y) })
	return others
}

// openingPollInterval is how often awaitPeers looks at the backends.
const openingPollInterval = 20 * time.Millisecond

// awaitPeers waits for the start's first attempts to open the other backends, which have timeouts of their own. Of two
// backends that wait for each other, one continues.
func (b *backend) awaitPeers(ctx context.Context) {
	b.checks.waiting.Add(1)
	defer b.checks.waiting.Add(-1)
	opening := func(s snapshot) bool {
		waitsForB := s.backend.checks.waiting.Load() > 0 && s.name <= b.cfg.Name
		return s.session == nil && s.unexamined() && s.role.Actual == RoleFull && !waitsForB
	}
	for !b.m.closing() && slices.ContainsFunc(b.m.snapshots(), opening) && backoff.Sleep(ctx, openingPollInterval) == nil {
		deadline.Report(ctx)
	}
}

// archiveSources returns the archives. Their guards are kept, because they limit the calls that hang.
func (m *Mirror) archiveSources() (sources []heal.Source) {
	archives, h := m.archives(), &m.healing
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, a := range archives {
		if i := slices.IndexFunc(h.archives, func(s heal.Source) bool { return s.Name() == heal.BackupPrefix+a.Name }); i >= 0 {
			sources = append(sources, h.archives[i])
		} else {
			sources = append(sources, guard.NewSource(&archiveSource{m: m, name: a.Name}, m.verifier.ArchiveTimeout))
		}
	}
	h.archives = sources
	return sources
}

// forgetArchivedBlobs makes repairs list the blobs of the archives again.
func (m *Mirror) forgetArchivedBlobs() {
	m.healing.mu.Lock()
	defer m.healing.mu.Unlock()
	m.healing.archives = nil
}

const (
	// blobListLifetime is how long repairs share the list of an archive's blobs, which is slow to get and large.
	blobListLifetime = time.Minute
	// blobListRest is how many times its own duration a listing is followed by no other for a newer blob.
	blobListRest = 4
)

// archiveSource implements heal.Source, without timeouts.
type archiveSource struct {
	m     *Mirror
	name  string
	blobs atomic.Pointer[blobList]
}

type blobList struct {
	ArchivedBlobs
	current time.Time // until then, a blob that it lacks counts as not archived
}

func (s *archiveSource) Name() string { return heal.BackupPrefix + s.name }

// current returns the archive, which a reload may have replaced, or the zero value.
func (s *archiveSource) current() Archive {
	for _, a := range s.m.cfg.Archives() {
		if a.Name == s.name {
			return a
		}
	}
	return Archive{}
}

func (s *archiveSource) Iterate(ctx context.Context, from, through TID) iter.Seq2[*Transaction, error] {
	if a := s.current(); a.Iterate != nil {
		return a.Iterate(ctx, from, through)
	}
	return func(func(*Transaction, error) bool) {}
}

func (s *archiveSource) LoadBefore(context.Context, OID, TID) (Revision, error) {
	return Revision{}, &UnsupportedError{Storage: s.Name(), Capability: "loads"}
}

func (s *archiveSource) OpenBlob(ctx context.Context, oid OID, serial TID) (io.ReadCloser, error) {
	if known := s.blobs.Load(); known != nil {
		if archived, _ := known.Compare(oid, serial, [sha256.Size]byte{}); archived || time.Now().Before(known.current) {
			return known.OpenBlob(ctx, oid, serial)
		}
	}
	a := s.current()
	if a.Blobs == nil {
		return nil, &NotFoundError{OID: oid, Serial: serial}
	}
	began := time.Now()
	blobs, err := a.Blobs(ctx)
	if err != nil {
		return nil, err
	}
	list := &blobList{blobs, time.Now().Add(blobListRest * time.Since(began))}
	s.blobs.Store(list)
	time.AfterFunc(blobListLifetime, func() { s.blobs.CompareAndSwap(list, nil) })
	return blobs.OpenBlob(ctx, oid, serial)
}
