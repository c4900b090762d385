package remote

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/zeoraid/raidstorage"
)

// Exporter exports one local backend to the leader of the latest term, and fences all earlier leaders. The
// backend stays open across terms, because opening a large file is slow.
//
// Failover is safe because [Exporter.Export] returns only when no request of an earlier leader can take effect
// any more, however late it arrives.
type Exporter struct {
	open func(context.Context) (raidstorage.Storage, error)
	ctx  context.Context // ends with Close
	stop context.CancelFunc
	wg   sync.WaitGroup // views that end, and a member that is opened

	mu      sync.Mutex // guards the fields below
	closed  bool
	term    uint64   // the greatest that has asked
	leader  string   // whose term it is; "": that of this host
	session *session // what was lent last; nil: nothing, or it has ended
	backend *backend // nil: it is not open
}

// NewExporter returns a Exporter for the storage that open returns. open follows the contract of
// [raidstorage.Backend.Open], and is first called when a leader requests the backend. The caller must close
// the Exporter.
func NewExporter(open func(context.Context) (raidstorage.Storage, error)) *Exporter {
	l := &Exporter{open: open}
	l.ctx, l.stop = context.WithCancel(context.Background())
	return l
}

// Export returns the backend for the leader of term, which runs on this host. Leaders on other hosts use
// [Dial]. ctx is the context passed to [raidstorage.Backend.Open].
//
// Export returns a [*raidstorage.DeposedError] if it has seen a higher term. Otherwise it revokes all earlier
// sessions: it aborts voted transactions, and waits until those that had begun to finish are durable or
// have failed.
//
// Before it uses the backend, the leader must check with [Term.Confirm] that its term is still current,
// because a host that has restarted does not remember earlier terms.
//
// The returned storage has all capabilities of the backend. Closing it ends the session and leaves the
// backend open. If the same term calls Export again after it has modified the backend, its mirror has
// abandoned the storage after a fault, so the backend is closed and reopened.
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
		default: // a file may have been removed, or its disk, since it was opened
			if err = v.Check(ctx); err == nil || errors.Is(err, errors.ErrUnsupported) {
				return v, nil
			}
			_ = v.Close()
			if !again && ctx.Err() == nil {
				again, err = true, nil // now it is opened anew
			}
		}
		if err != nil {
			return nil, err
		}
	}
}

// trySession makes the next step of Export. It returns the view, or what to wait for before it is called
// again: somebody else may have asked meanwhile.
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

// checkTerm returns why a term cannot have the member; nil if it can.
func (l *Exporter) checkTerm(term uint64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if term < l.term {
		return &raidstorage.DeposedError{Term: term, Newest: l.term}
	}
	return nil
}

// TwoLeadersError reports that two hosts claim to lead in the same term. A [Seat] grants each term to only
// one host, so the hosts must be using different election services.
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
	if l.backend == nil || l.backend.storage == nil { // nobody changes it any more
		return nil
	}
	return l.backend.storage.Close()
}

// backend is a storage, from the moment when it begins to be opened.
type backend struct {
	done    chan struct{} // closed when the two fields below are set
	storage raidstorage.Storage
	err     error

	mu         sync.Mutex
	progressed chan struct{} // guarded by mu; closed and replaced when the opening makes progress
}

// openLocked opens the member, after the one that is open was closed: a file has one owner. It
// does not end with ctx, as the next one who asks can use it. The caller holds mu.
func (l *Exporter) openLocked(ctx context.Context) {
	before := l.backend
	m := &backend{done: make(chan struct{}), progressed: make(chan struct{})}
	l.backend = m
	ctx = raidstorage.ForOpening(l.ctx, raidstorage.MustExist(ctx), m.reportProgress)
	l.wg.Go(func() {
		if before != nil {
			_ = before.storage.Close() // it has failed before; what is there now shows when it is opened
		}
		m.storage, m.err = l.open(ctx)
		l.mu.Lock()
		defer l.mu.Unlock()
		if m.err != nil {
			l.backend = nil // so the next one who asks tries again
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

// reportProgress tells those who wait that the opening goes on.
func (m *backend) reportProgress() {
	m.mu.Lock()
	defer m.mu.Unlock()
	close(m.progressed)
	m.progressed = make(chan struct{})
}

// await waits until the member is open.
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
