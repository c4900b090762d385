package remote

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/zeoraid/raidstorage"
)

// Exporter grants sessions on one local backend to the leader of the latest term, and fences all
// earlier leaders (rule H3). The backend stays open across terms, because opening a large file is
// slow.
type Exporter struct {
	open func(context.Context) (raidstorage.Storage, error)
	ctx  context.Context // cancelled by Close
	stop context.CancelFunc
	wg   sync.WaitGroup // sessions that are settling, and the opening of the backend

	mu      sync.Mutex // guards the fields below
	closed  bool
	term    uint64   // the highest term requested
	leader  string   // the leader of term; empty for this host
	session *session // the latest session; nil once it is known to have settled
	backend *backend // nil if it is neither open nor opening
}

// NewExporter returns an Exporter for the storage that open returns. It first calls open when a
// leader requests the backend. The caller must close the Exporter.
func NewExporter(open func(context.Context) (raidstorage.Storage, error)) *Exporter {
	l := &Exporter{open: open}
	l.ctx, l.stop = context.WithCancel(context.Background())
	return l
}

// Export starts a session for the leader of term, which runs on this host. It revokes the previous
// session, and returns only when no request of that session can take effect any more. See
// cluster.Lender.Lend for the full contract.
func (l *Exporter) Export(ctx context.Context, term uint64) (raidstorage.Storage, error) {
	v, err := l.newSession(ctx, "", term)
	if err != nil {
		return nil, err
	}
	return v.asStorage(), nil
}

func (l *Exporter) newSession(ctx context.Context, leader string, term uint64) (*session, error) {
	for again := false; ; {
		v, await, err := l.trySession(ctx, leader, term)
		switch {
		case err != nil:
			return nil, err
		case v == nil:
			err = await(ctx)
		default: // the file or its disk may have been removed since it was opened
			if err = v.Check(ctx); err == nil || errors.Is(err, errors.ErrUnsupported) {
				return v, nil
			}
			_ = v.Close()
			if !again && ctx.Err() == nil {
				again, err = true, nil // the failed check makes the next try reopen it
			}
		}
		if err != nil {
			return nil, err
		}
	}
}

// trySession returns a new session, or else a function that waits until it is worth trying again.
// Each try checks the term anew, because a later leader may have arrived during the wait.
func (l *Exporter) trySession(ctx context.Context, leader string, term uint64) (*session, func(context.Context) error, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.closed:
		return nil, nil, raidstorage.ErrClosed
	case term == 0:
		return nil, nil, &raidstorage.InvalidError{Op: "export backend", Reason: "term must be at least 1"}
	case term < l.term:
		return nil, nil, &raidstorage.DeposedError{Term: term, Newest: l.term}
	}
	if term == l.term && leader != l.leader {
		return nil, nil, &TwoLeadersError{Term: term}
	}
	l.term, l.leader = term, leader
	if before := l.session; before != nil {
		var reason error = &raidstorage.DeposedError{Term: before.term, Newest: term}
		if before.term == term {
			reason = raidstorage.ErrClosed
		}
		before.revoke(reason)
		if !before.isSettled() {
			return nil, before.await, nil
		}
		l.session = nil
		givenUp := before.term == term && !before.redialing.Load() && !before.unused()
		if givenUp || before.failed.Load() {
			l.openLocked(ctx)
		}
	}
	if l.backend == nil {
		l.openLocked(ctx)
	}
	if !l.backend.isOpen() {
		return nil, l.backend.await, nil
	}
	l.session = newSession(&l.wg, l.backend.storage, term)
	return l.session, nil, nil
}

// checkTerm returns a *DeposedError if a later term has requested the backend.
func (l *Exporter) checkTerm(term uint64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if term < l.term {
		return &raidstorage.DeposedError{Term: term, Newest: l.term}
	}
	return nil
}

// TwoLeadersError reports that two hosts claim to lead in the same term.
type TwoLeadersError struct{ Term uint64 }

func (e *TwoLeadersError) Error() string {
	return fmt.Sprintf("two leaders in term %d: the hosts use separate etcd clusters", e.Term)
}

// Close revokes the current session and closes the backend.
func (l *Exporter) Close() error {
	l.mu.Lock()
	l.closed = true
	if l.session != nil {
		l.session.revoke(raidstorage.ErrClosed)
	}
	l.mu.Unlock()
	l.stop()
	l.wg.Wait()
	if l.backend == nil || l.backend.storage == nil { // no goroutine is left to change it
		return nil
	}
	return l.backend.storage.Close()
}

// backend is a storage that is opening or open.
type backend struct {
	done    chan struct{} // closed when storage and err are set
	storage raidstorage.Storage
	err     error

	mu         sync.Mutex
	progressed chan struct{} // guarded by mu; closed and replaced when the opening makes progress
}

// openLocked starts to open the backend. It closes the previous storage first, because a file has
// only one owner. Cancelling ctx does not stop the opening, since the next leader can use its
// result. The caller holds mu.
func (l *Exporter) openLocked(ctx context.Context) {
	before := l.backend
	m := &backend{done: make(chan struct{}), progressed: make(chan struct{})}
	l.backend = m
	ctx = raidstorage.ForOpening(l.ctx, raidstorage.MustExist(ctx), m.reportProgress)
	l.wg.Go(func() {
		if before != nil {
			_ = before.storage.Close() // it has failed already; opening it shows its state
		}
		m.storage, m.err = l.open(ctx)
		l.mu.Lock()
		defer l.mu.Unlock()
		if m.err != nil {
			l.backend = nil // the next request tries again
		}
		close(m.done)
	})
}

func (m *backend) isOpen() bool {
	select {
	case <-m.done:
		return true
	default:
		return false
	}
}

// reportProgress wakes the callers of await, which pass the progress on.
func (m *backend) reportProgress() {
	m.mu.Lock()
	defer m.mu.Unlock()
	close(m.progressed)
	m.progressed = make(chan struct{})
}

// await waits until the backend has been opened.
func (m *backend) await(ctx context.Context) error {
	for {
		m.mu.Lock()
		moved := m.progressed
		m.mu.Unlock()
		select {
		case <-m.done:
			return m.err
		case <-moved:
			raidstorage.StillOpening(ctx)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
