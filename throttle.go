package raidstorage

import (
	"context"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/mirror/limits"
	"github.com/zeoraid/raidstorage/internal/mirror/logcopy"
)

// CatchUp configures the commit throttling that lets a resync complete while applications
// write. When commits arrive faster than the backend catches up, they are delayed just as
// much as necessary. The zero value selects the defaults.
//
// With L bytes to copy at the start and a copy rate of r bytes per second, a resync
// completes within L / (r·(1 - 1/Ratio)), plus the time for the last few transactions. This
// bound holds only if MaxDelay does not cut the delays short: the resync must be able to
// copy, within MaxDelay, Ratio times the bytes that are waiting to be committed at any one
// time.
type CatchUp struct {
	// Ratio is the number of bytes that must be resynced for each byte committed. It must be
	// greater than 1. With the default of 2, a resync takes at most twice as long as it
	// would without commits.
	Ratio float64
	// MaxDelay is the longest time that a resync delays one commit, except in its last step,
	// when the delay may be 1 s. The default is 2 s.
	MaxDelay time.Duration
	// Off disables throttling. A resync may then never complete.
	Off bool
}

// The defaults of CatchUp.
const (
	defaultCatchUpRatio    = 2
	defaultCatchUpMaxDelay = 2 * time.Second
)

// problem describes what is invalid in c, or returns "".
func (c CatchUp) problem() string {
	switch {
	case c.Ratio != 0 && !(c.Ratio > 1 && c.Ratio <= math.MaxFloat32):
		return fmt.Sprintf("CatchUp.Ratio is %v, but must be greater than 1", c.Ratio)
	case c.MaxDelay < 0:
		return "CatchUp.MaxDelay must not be negative"
	}
	return ""
}

// CatchUpStatus describes how commits are throttled for resyncs.
type CatchUpStatus struct {
	Ratio    float64       `json:"ratio"`        // 0 if throttling is disabled
	MaxDelay time.Duration `json:"max_delay_ns"` // per commit
	// Backend names the backend with the slowest resync, which currently limits the commit
	// rate. It is empty if no resync delays commits.
	Backend string `json:"backend,omitempty"`
	Waiting int    `json:"waiting"` // number of commits currently delayed
	// Totals since the mirror was opened: the commits that were delayed, the delayed commits
	// that reached MaxDelay, and the sum of their delays.
	Delayed int64         `json:"delayed"`
	Expired int64         `json:"expired"`
	Delay   time.Duration `json:"delay_ns"`
	Latest  time.Duration `json:"latest_ns"` // delay of the most recently delayed commit
}

// String describes the status in one line.
func (s *CatchUpStatus) String() string {
	if s.Backend == "" {
		return fmt.Sprintf("commits are not throttled; %d were delayed, %v in total", s.Delayed, s.Delay)
	}
	return fmt.Sprintf("commits are throttled for the resync of %s: %d waiting, %d delayed so far, %v in total", s.Backend, s.Waiting, s.Delayed, s.Delay)
}

// throttle applies the decisions of a creditController to commits (rule V5).
type throttle struct {
	m      *Mirror
	active atomic.Bool // a recovery is copying, so commits need admission

	mu         sync.Mutex // guards the fields below; taken before Mirror.mu
	controller creditController
	delaying   bool // a commit has been delayed since the throttle became active
	counts     CatchUpStatus
}

func (th *throttle) init(m *Mirror) {
	th.m = m
	th.controller = creditController{Ratio: m.cfg.CatchUp.Ratio, Near: limits.JoinLag}
}

// await blocks until t may commit. It runs before t acquires the commit slot, so the wait holds no
// lock. It returns the error of ctx or ErrClosed, and settle then withdraws t.
func (th *throttle) await(ctx context.Context, t *mirrorTxn) error {
	if !th.active.Load() {
		return nil
	}
	a := &admission{Bytes: t.weight(), Open: make(chan struct{})}
	th.mu.Lock()
	openAll(th.controller.Asks(a))
	t.admission = a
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
	th.counts.Latest = time.Since(began)
	th.counts.Delay += th.counts.Latest
	th.counts.Delayed++
	return err
}

// awaitOpen waits until the controller admits a, for at most MaxDelay.
func (th *throttle) awaitOpen(ctx context.Context, a *admission) error {
	timer := time.NewTimer(th.m.cfg.CatchUp.MaxDelay)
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
	case <-th.m.ctx.Done():
		return ErrClosed
	}
	return nil
}

func openAll(all []*admission) {
	for _, a := range all {
		close(a.Open)
	}
}

// settle reports the outcome of t to the controller.
func (th *throttle) settle(t *mirrorTxn, committed bool) {
	a := t.admission
	if a == nil {
		return
	}
	t.admission = nil
	th.mu.Lock()
	defer th.mu.Unlock()
	if committed {
		th.controller.Commits(a)
	} else {
		openAll(th.controller.Withdraws(a))
	}
}

// undoes adds the records of an undo, which only the vote reveals, to the weight of t.
func (th *throttle) undoes(t *mirrorTxn, changed []OID) {
	if t.admission == nil || len(changed) == 0 {
		return
	}
	th.mu.Lock()
	defer th.mu.Unlock()
	th.controller.Grows(t.admission, undoneWeight(len(changed)-t.log.undos()))
}

// copies reports that the named backend's recovery is copying. It had left transactions to copy
// when Mirror.committed equaled before.
func (th *throttle) copies(name string, left, before int64) {
	if th.m.cfg.CatchUp.Off {
		return
	}
	th.mu.Lock()
	defer th.mu.Unlock()
	if left >= 0 { // a commit that is visible but not settled counts twice, which is safe
		left += th.m.committed.Load() - before
	}
	openAll(th.controller.Copies(name, left))
	th.active.Store(true)
}

// copied reports that a recovery has copied one transaction.
func (th *throttle) copied(name string, bytes int64) {
	th.mu.Lock()
	defer th.mu.Unlock()
	openAll(th.controller.Copied(name, bytes))
}

// stops reports that a recovery has stopped copying.
func (th *throttle) stops(name string) {
	th.mu.Lock()
	defer th.mu.Unlock()
	openAll(th.controller.Stops(name))
	if !th.controller.Copying() {
		th.active.Store(false)
		th.setDelayingLocked(false)
	}
}

// setDelayingLocked emits an event when commits start or stop being delayed.
func (th *throttle) setDelayingLocked(slows bool) {
	if th.delaying == slows {
		return
	}
	th.delaying = slows
	s := th.statusLocked()
	th.m.emit(Event{Kind: EventCatchUp, Backend: s.Backend, CatchUp: &s})
}

func (th *throttle) status() CatchUpStatus {
	th.mu.Lock()
	defer th.mu.Unlock()
	return th.statusLocked()
}

func (th *throttle) statusLocked() CatchUpStatus {
	s, cfg := th.counts, th.m.cfg.CatchUp
	if cfg.Off {
		return s
	}
	s.Ratio, s.MaxDelay = cfg.Ratio, cfg.MaxDelay
	s.Backend, s.Waiting = th.controller.Slowest(), th.controller.Waiting()
	return s
}

// undoneWeight returns the weight of n records that an undo writes; they hold no data.
func undoneWeight(n int) int64 { return int64(n) * logcopy.RecordWeight(0, 0) }

// weight returns the size of t for the controller, as far as it is known before the vote.
func (t *mirrorTxn) weight() int64 {
	n := logcopy.MetaWeight(t.meta)
	for i := range t.log.ops {
		o := &t.log.ops[i]
		switch o.kind {
		case opCheck:
		case opUndo:
			n += undoneWeight(1) // at least
		default:
			n += logcopy.RecordWeight(o.size, o.dataTID)
			if o.blob != nil {
				n += o.blob.bytes.Size()
			}
		}
	}
	return n
}
