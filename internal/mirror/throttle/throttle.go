// Package throttle delays the commits of a mirror as much as a recovery needs to catch up (rule V5).
// credit.go decides which commits wait, and this file makes them wait.
package throttle

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/storage"
)

// Config holds the settings of a [Throttle], and what it needs from its mirror.
type Config struct {
	Off      bool
	Ratio    float64       // bytes to copy for each byte committed
	MaxDelay time.Duration // per commit

	Committed *atomic.Int64   // the number of transactions made visible
	Closed    <-chan struct{} // ends all waits
	// Changed is called when commits start or stop being delayed. It runs with the throttle's lock held.
	Changed func(Status)
}

// Status describes a [Throttle]. It converts to raidstorage.CatchUpStatus, which documents the fields.
type Status struct {
	Ratio    float64
	MaxDelay storage.Duration
	Backend  string
	Waiting  int
	Delayed  int64
	Expired  int64
	Delay    storage.Duration
	Latest   storage.Duration
}

// Throttle applies the decisions of a creditController to commits. It is safe for concurrent use.
type Throttle struct {
	cfg    Config
	active atomic.Bool

	mu         sync.Mutex // guards the fields below
	controller creditController
	delaying   bool // a commit has been delayed since the throttle became active
	counts     Status
}

// Ticket is the admission of one commit. The zero value belongs to a commit that has needed none.
type Ticket struct{ a *admission }

// New returns a throttle that delays nothing until [Throttle.Copies] is called.
func New(cfg Config) *Throttle {
	return &Throttle{cfg: cfg, controller: creditController{Ratio: cfg.Ratio, Near: limits.JoinLag}}
}

// Active reports whether a recovery is copying, so that commits must call [Throttle.Await].
func (th *Throttle) Active() bool { return th.active.Load() }

// Await blocks until a commit of the given size may proceed. The caller must hold no lock, and must pass t to
// [Throttle.Settle] even after an error, which is that of ctx or [storage.ErrClosed].
func (th *Throttle) Await(ctx context.Context, t *Ticket, bytes int64) error {
	a := &admission{Bytes: bytes, Open: make(chan struct{})}
	th.mu.Lock()
	admitAll(th.controller.Enqueue(a))
	t.a = a
	select {
	case <-a.Open:
		th.mu.Unlock()
		return nil
	default:
	}
	th.setDelayingLocked(true)
	th.mu.Unlock()
	began := time.Now()
	err := th.awaitOpen(ctx, a)
	th.mu.Lock()
	defer th.mu.Unlock()
	th.counts.Latest = storage.Duration(time.Since(began))
	th.counts.Delay += th.counts.Latest
	th.counts.Delayed++
	return err
}

// awaitOpen waits until the controller admits a, for at most MaxDelay.
func (th *Throttle) awaitOpen(ctx context.Context, a *admission) error {
	timer := time.NewTimer(th.cfg.MaxDelay)
	defer timer.Stop()
	select {
	case <-a.Open:
	case <-timer.C:
		th.mu.Lock()
		defer th.mu.Unlock()
		if th.controller.Expires(a) {
			th.counts.Expired++
		}
	case <-ctx.Done():
		return ctx.Err()
	case <-th.cfg.Closed:
		return storage.ErrClosed
	}
	return nil
}

func admitAll(all []*admission) {
	for _, a := range all {
		close(a.Open)
	}
}

// Settle reports the outcome of the commit. Further calls do nothing.
func (th *Throttle) Settle(t *Ticket, committed bool) {
	a := t.a
	if a == nil {
		return
	}
	t.a = nil
	th.mu.Lock()
	defer th.mu.Unlock()
	if committed {
		th.controller.Commits(a)
	} else {
		admitAll(th.controller.Withdraws(a))
	}
}

// Grows reports that the commit is larger than it has declared.
func (th *Throttle) Grows(t *Ticket, bytes int64) {
	if t.a == nil {
		return
	}
	th.mu.Lock()
	defer th.mu.Unlock()
	th.controller.Grows(t.a, bytes)
}

// Copies reports that the named backend's recovery is copying. left is its backlog in transactions, and before is
// the value of Config.Committed when that was measured.
func (th *Throttle) Copies(name string, left, before int64) {
	if th.cfg.Off {
		return
	}
	th.mu.Lock()
	defer th.mu.Unlock()
	if left >= 0 { // a commit that is visible but not settled counts twice, which is safe
		left += th.cfg.Committed.Load() - before
	}
	admitAll(th.controller.Copies(name, left))
	th.active.Store(true)
}

// Copied reports that the named backend's recovery has copied bytes, which admits commits. A copy by records calls it
// for each transaction, and a byte copy for each piece of the log and each read of a blob.
func (th *Throttle) Copied(name string, bytes int64) {
	th.mu.Lock()
	defer th.mu.Unlock()
	admitAll(th.controller.Copied(name, bytes))
}

// Stops reports that a recovery has stopped copying.
func (th *Throttle) Stops(name string) {
	th.mu.Lock()
	defer th.mu.Unlock()
	admitAll(th.controller.Stops(name))
	if !th.controller.Copying() {
		th.active.Store(false)
		th.setDelayingLocked(false)
	}
}

// setDelayingLocked reports when commits start or stop being delayed.
func (th *Throttle) setDelayingLocked(delaying bool) {
	if th.delaying == delaying {
		return
	}
	th.delaying = delaying
	th.cfg.Changed(th.statusLocked())
}

// Status returns the current state and the totals.
func (th *Throttle) Status() Status {
	th.mu.Lock()
	defer th.mu.Unlock()
	return th.statusLocked()
}

func (th *Throttle) statusLocked() Status {
	s := th.counts
	if th.cfg.Off {
		return s
	}
	s.Ratio, s.MaxDelay = th.cfg.Ratio, storage.Duration(th.cfg.MaxDelay)
	s.Backend, s.Waiting = th.controller.Slowest(), th.controller.Waiting()
	return s
}
