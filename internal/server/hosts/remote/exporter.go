package remote

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/disk/rescue"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/storage"
)

// Exporter grants sessions on one local backend to the leader of the latest term, and fences all
// earlier leaders (rule H3). The backend stays open across terms, because opening a large file is
// slow.
type Exporter struct {
	// TempDirs lists the directories for the uploads of a leader on another host. It may be set before the first use.
	TempDirs []string

	open func(context.Context) (storage.Storage, error)
	ctx  context.Context // cancelled by Close
	stop context.CancelFunc
	wg   sync.WaitGroup // sessions that are settling, and the opening of the backend

	peers    *leaderPeers
	rewrites rewrites
	rescues  rescue.Group // saves deleted files (rule O8)

	mu      sync.Mutex // guards the fields below
	closed  bool
	term    uint64   // the highest term requested
	leader  string   // the leader of term; empty for this host
	session *session // the latest session; nil once it is known to have settled
	backend *backend // nil if it is neither open nor opening
}

// NewExporter returns an Exporter for the storage that open returns. It first calls open when a
// leader requests the backend. The caller must close the Exporter.
func NewExporter(open func(context.Context) (storage.Storage, error)) *Exporter {
	e := &Exporter{open: open}
	e.ctx, e.stop = context.WithCancel(context.Background())
	e.peers = newLeaderPeers(e.ctx)
	return e
}

// Export starts a session for the leader of term, which runs on this host. It revokes the previous
// session, and returns only when no request of that session can take effect any more: voted
// transactions are aborted, and those that had begun to finish are durable or have failed. It returns a
// [*storage.DeposedError] if it has seen a higher term, and a [*TwoLeadersError] if another host has
// claimed the same one.
//
// Before it uses the backend, the leader must confirm that its term is still current, because a host
// that has restarted does not remember earlier terms.
//
// Closing the storage ends the session and leaves the backend open. If the same term calls Export again
// after it has modified the backend, its mirror has abandoned the storage after a fault, so the backend
// is closed and reopened.
func (e *Exporter) Export(ctx context.Context, term uint64) (storage.Storage, error) {
	s, err := e.newSession(ctx, "", term)
	if err != nil {
		return nil, err
	}
	openargs.Of(ctx).Report(s.placement)
	return s.asStorage(), nil
}

func (e *Exporter) newSession(ctx context.Context, leader string, term uint64) (*session, error) {
	for retried := false; ; {
		s, await, err := e.trySession(ctx, leader, term)
		switch {
		case err != nil:
			return nil, err
		case s == nil:
			err = await(ctx)
		default: // the file or its disk may have been removed since it was opened
			if err = s.Check(ctx); err == nil || errors.Is(err, errors.ErrUnsupported) {
				return s, nil
			}
			_ = s.Close()
			if !retried && ctx.Err() == nil {
				retried, err = true, nil // the failed check makes the next try reopen it
			}
		}
		if err != nil {
			return nil, err
		}
	}
}

// trySession returns a new session, or else a function that waits until it is worth trying again.
// Each try checks the term anew, because a later leader may have arrived during the wait.
func (e *Exporter) trySession(ctx context.Context, leader string, term uint64) (*session, func(context.Context) error, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if await, err := e.fenceLocked(leader, term); await != nil || err != nil {
		return nil, await, err
	}
	e.peers.follow(term, leader == "", openargs.Of(ctx).Peers, nil) // for the opening
	if previous := e.session; previous != nil {
		e.session = nil
		abandoned := previous.term == term && !previous.redialing.Load() && !previous.unused()
		if abandoned || previous.failed.Load() {
			e.openLocked(ctx)
		}
	}
	if e.backend == nil {
		e.openLocked(ctx)
	}
	if !isClosed(e.backend.done) {
		return nil, e.backend.await, nil
	}
	e.session = newSession(&e.wg, e.backend.storage, term)
	e.session.rewrites, e.session.placement = &e.rewrites, *e.backend.found
	e.session.peers, e.session.unchecked = e.peers, leader == "" && openargs.Of(ctx).Peers == nil
	e.peers.follow(term, leader == "", openargs.Of(ctx).Peers, e.session.ctx.Done())
	return e.session, nil, nil
}

// fenceLocked revokes the latest session for the leader of term. await is nil once that has settled.
func (e *Exporter) fenceLocked(leader string, term uint64) (await func(context.Context) error, _ error) {
	switch {
	case e.closed:
		return nil, storage.ErrClosed
	case term == 0:
		return nil, &storage.InvalidError{Op: "export backend", Reason: "term must be at least 1"}
	case term < e.term:
		return nil, &storage.DeposedError{Term: term, Newest: e.term}
	case term == e.term && leader != e.leader:
		return nil, &TwoLeadersError{Term: term}
	}
	e.term, e.leader = term, leader
	if previous := e.session; previous != nil {
		var reason error = &storage.DeposedError{Term: previous.term, Newest: term}
		if previous.term == term {
			reason = storage.ErrClosed
		}
		previous.revoke(reason)
		if !isClosed(previous.settled) {
			return previous.await, nil
		}
	}
	return nil, nil
}

// Release fences earlier leaders like [Exporter.Export], and closes the backend, so that the leader of
// term, which runs on this host, can replace its files. The next request opens it again.
func (e *Exporter) Release(ctx context.Context, term uint64) error {
	for ctx.Err() == nil {
		open, await, err := e.tryRelease(term)
		if open != nil {
			_ = open.storage.Close() // opening it shows its state
		}
		if await == nil {
			return err
		}
		_ = await(ctx) // a backend that fails to open is released too
	}
	return ctx.Err()
}

// tryRelease detaches and returns the open backend, if any, or else returns a function as trySession does.
func (e *Exporter) tryRelease(term uint64) (*backend, func(context.Context) error, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if await, err := e.fenceLocked("", term); await != nil || err != nil {
		return nil, await, err
	}
	open := e.backend
	if open != nil && !isClosed(open.done) {
		return nil, open.await, nil
	}
	e.rewrites.begin()()
	e.session, e.backend = nil, nil
	return open, nil, nil
}

// checkTerm returns a *DeposedError if a later term has requested the backend.
func (e *Exporter) checkTerm(term uint64) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if term < e.term {
		return &storage.DeposedError{Term: term, Newest: e.term}
	}
	return nil
}

// TwoLeadersError reports that two hosts claim to lead in the same term. An election grants each term
// to only one host, so the hosts must be using different election services.
type TwoLeadersError struct{ Term uint64 }

func (e *TwoLeadersError) Error() string {
	return fmt.Sprintf("two leaders in term %d: the hosts use separate etcd clusters", e.Term)
}

// Close revokes the current session and closes the backend.
func (e *Exporter) Close() error {
	e.mu.Lock()
	e.closed = true
	e.rewrites.begin()()
	if e.session != nil {
		e.session.revoke(storage.ErrClosed)
	}
	e.mu.Unlock()
	e.stop()
	e.wg.Wait()
	e.peers.wait()
	if e.backend == nil || e.backend.storage == nil { // no goroutine is left to change it
		return e.rescues.Wait()
	}
	e.backend.file.SaveOnClose() // a stopping host cannot know what the others have
	return errors.Join(e.backend.storage.Close(), e.rescues.Wait())
}

// backend is a storage that is opening or open.
type backend struct {
	done    chan struct{} // closed when storage and err are set
	storage storage.Storage
	err     error
	file    *rescue.File
	found   *placement.State // set by the opening
	tasks   progress.Board   // of the opening

	mu         sync.Mutex
	progressed chan struct{} // guarded by mu; closed and replaced when the opening makes progress
}

// openLocked starts to open the backend. It closes the previous storage first, because a file has
// only one owner. Cancelling ctx does not stop the opening, since the next leader can use its
// result. The caller holds mu.
func (e *Exporter) openLocked(ctx context.Context) {
	previous := e.backend
	e.rewrites.begin()() // nothing can be held until the backend is open
	b := &backend{done: make(chan struct{}), progressed: make(chan struct{})}
	e.backend = b
	request := openargs.Of(ctx).Placement
	request.Exported = true
	ctx, b.found = openargs.WithPlacement(opening.ForMirror(e.ctx, storage.MustExist(ctx), b.reportProgress), request)
	ctx = openargs.WithPeers(progress.WithBoard(ctx, &b.tasks), e.peers)
	b.file = e.rescues.NewFile()
	ctx = openargs.With(ctx, func(a *openargs.Args) { a.File = b.file })
	e.wg.Go(func() {
		if previous != nil {
			if !request.Redundant && !request.Resync {
				previous.file.SaveOnClose()
			}
			_ = previous.storage.Close() // it has failed already; opening it shows its state
		}
		b.storage, b.err = e.open(ctx)
		e.mu.Lock()
		defer e.mu.Unlock()
		if b.err != nil {
			e.backend = nil // the next request tries again
		}
		close(b.done)
	})
}

// reportProgress wakes the callers of await, which pass the progress on.
func (b *backend) reportProgress() {
	b.mu.Lock()
	defer b.mu.Unlock()
	close(b.progressed)
	b.progressed = make(chan struct{})
}

// await waits until the backend has been opened.
func (b *backend) await(ctx context.Context) error {
	var relay progress.Relay
	defer relay.End()
	for {
		b.mu.Lock()
		progressed := b.progressed
		b.mu.Unlock()
		select {
		case <-b.done:
			return b.err
		case <-progressed:
			storage.StillOpening(ctx)
			task := b.tasks.Newest()
			relay.Show(ctx, task.Title, task.Done)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
