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
func (s snapshot) isInSyncSet() bool { return s.entry().InSync }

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
			raw, timeout := &archiveSource{m: m, name: a.Name, listing: make(chan struct{}, 1)}, m.verifier.ArchiveTimeout
			sources = append(sources, guardedArchive{guard.NewSource(raw, timeout), guard.NewSource(clientArchive{raw}, timeout)})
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
	// blobListLifetime is how long reads share the list of an archive's blobs, which is slow to get and large. It lasts at
	// least blobListUse times as long as the listing took.
	blobListLifetime = time.Minute
	blobListUse      = 20
	// blobListRest is how many times its own duration a listing is followed by no other for a newer blob.
	blobListRest = 4
	// clientListRest is the least such pause for clients, which may keep asking for a blob that is lost for good.
	clientListRest = 15 * time.Second
)

// guardedArchive is an archive with timeouts, as a source for repairs and for clients.
type guardedArchive struct {
	heal.Source
	forClients heal.Source
}

// archiveSource implements heal.Source, without timeouts.
type archiveSource struct {
	m       *Mirror
	name    string
	blobs   atomic.Pointer[blobList]
	listing chan struct{} // a mutex, held during a listing
}

type blobList struct {
	ArchivedBlobs
	err   error // of the listing
	ended time.Time
	took  time.Duration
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
	list, err := s.listWith(ctx, oid, serial, 0)
	if err != nil {
		return nil, err
	}
	return list.OpenBlob(ctx, oid, serial)
}

// listWith returns a list that has the given blob, or is recent enough to show that the archive lacks it. A listing
// or its failure counts as recent for at least rest. Concurrent callers share one listing.
func (s *archiveSource) listWith(ctx context.Context, oid OID, serial TID, rest time.Duration) (ArchivedBlobs, error) {
	arrived := time.Now()
	answers := func(l *blobList) bool {
		if l == nil || l.err != nil {
			return l != nil && arrived.Before(l.ended.Add(rest))
		}
		archived, _ := l.Compare(oid, serial, [sha256.Size]byte{})
		return archived || arrived.Before(l.ended.Add(max(rest, blobListRest*l.took)))
	}
	if known := s.blobs.Load(); answers(known) {
		return known.ArchivedBlobs, known.err
	}
	select {
	case s.listing <- struct{}{}:
		defer func() { <-s.listing }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	known := s.blobs.Load()
	if answers(known) {
		return known.ArchivedBlobs, known.err
	}
	a := s.current()
	if a.Blobs == nil {
		return nil, &NotFoundError{OID: oid, Serial: serial}
	}
	began := time.Now()
	blobs, err := a.Blobs(ctx)
	list := &blobList{blobs, err, time.Now(), time.Since(began)}
	if err == nil || ctx.Err() == nil && (known == nil || known.err != nil) { // an older list still has its blobs
		s.blobs.Store(list)
		time.AfterFunc(max(blobListLifetime, blobListUse*list.took), func() { s.blobs.CompareAndSwap(list, nil) })
	}
	return blobs, err
}
