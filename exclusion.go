package raidstorage

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/progress"
)

// exclusion is a reader-writer lock for maintenance (rule V6). Recoveries and verifications share
// it, and a pack or a reconfiguration holds it exclusively. A waiting pack or reconfiguration
// blocks new shared operations, so that it cannot starve. Recoveries are an exception; see
// pack_yield.go.
type exclusion struct {
	packMeter progress.Pack // of the running pack; it has its own lock

	m *Mirror

	mu      sync.Mutex    // guards the fields below; taken before Mirror.mu
	pack    *PackProgress // replaced, never modified; nil unless a pack runs or waits
	change  *operation    // nil unless a reconfiguration runs or waits
	others  map[*operation]bool
	changed chan struct{} // closed when an operation ends; nil if there are no waiters

	turn      *packTurn      // nil unless a pack runs
	overtakes map[string]int // how often each backend has postponed a pack; see maxOvertakes
}

// operation describes a running recovery, verification or reconfiguration. It is immutable.
type operation struct {
	what  string
	since time.Time
	of    *backend // the target of a recovery, or nil
	// yield, if not nil, makes the operation stop promptly and resume later, so that it delays no
	// other. It must not block.
	yield func()
	// yieldToChange is like yield, but is called only for a reconfiguration.
	yieldToChange func()
}

// packProgress returns the progress of the running or waiting pack, or nil.
func (x *exclusion) packProgress() *PackProgress {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.pack == nil {
		return nil
	}
	p := *x.pack
	p.Done, p.Left = x.packMeter.Estimate()
	return &p
}

// progress updates the status of the running pack, and emits an event if update returns true. The
// lock keeps the events in order.
func (x *exclusion) progress(update func(*PackProgress) (emit bool)) {
	x.mu.Lock()
	defer x.mu.Unlock()
	p := *x.pack
	emit := update(&p)
	if x.pack = &p; emit {
		x.emitLocked()
	}
}

func (x *exclusion) emitLocked() { x.m.emit(Event{Kind: EventPack, Pack: x.pack}) }

// beginPack acquires the lock for a pack. After it succeeds, no other operation runs until end is
// called.
func (x *exclusion) beginPack(ctx context.Context, status *PackProgress, noWait bool) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	for {
		busy := x.busyLocked("pack")
		if busy == nil {
			busy = x.othersBusyLocked("pack")
		}
		if busy == nil {
			x.pack = status
			return nil
		}
		free := x.pack == nil && x.change == nil
		if noWait && !(free && x.allPreemptibleLocked(nil, false)) {
			return busy
		}
		mine := false
		if free { // block new operations while waiting
			waiting := *status
			waiting.Reason = "a " + busy.Holder
			x.pack, mine = &waiting, true
			x.emitLocked()
			x.preemptLocked()
		}
		err := x.awaitLocked(ctx)
		if mine {
			x.pack = nil
		}
		if err != nil {
			x.wakeLocked()
			return err
		}
	}
}

// beginChange is like beginPack, but for a reconfiguration. It cancels the recoveries of the
// backends in gone, and waits for them to stop even if noWait is set.
func (x *exclusion) beginChange(ctx context.Context, noWait bool, gone []*backend) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	me := &operation{what: "change", since: x.m.now()}
	for {
		busy := x.busyLocked("change")
		if busy == nil {
			busy = x.othersBusyLocked("change")
		}
		if busy == nil {
			x.change = me
			return nil
		}
		mine := x.pack == nil && x.change == nil
		if noWait && !(mine && x.allPreemptibleLocked(gone, true)) {
			return busy
		}
		if mine {
			x.change = me
			x.preemptLocked()
			for o := range x.others {
				if o.yieldToChange != nil {
					o.yieldToChange()
				}
			}
			for _, b := range gone {
				if b := x.m.backendNamed(b.cfg.Name); b != nil {
					b.interrupt()
				}
			}
		}
		err := x.awaitLocked(ctx)
		if mine {
			x.change = nil
		}
		if err != nil {
			x.wakeLocked()
			return err
		}
	}
}

// end releases the lock after a pack or a reconfiguration.
func (x *exclusion) end() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.pack, x.change = nil, nil // only one of them can run
	x.packMeter.Reset()         // the next pack is visible while it waits
	x.endTurnLocked()
	x.wakeLocked()
	x.m.wakeAll()
}

// share starts a recovery or verification. It waits for a pack or a reconfiguration, or returns a
// *BusyError if noWait is set.
func (x *exclusion) share(ctx context.Context, op string, s operation, noWait bool) (*operation, error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for {
		busy := x.busyLocked(op)
		if busy == nil {
			return x.joinLocked(s), nil
		}
		if noWait {
			return nil, busy
		}
		if err := x.awaitLocked(ctx); err != nil {
			return nil, err
		}
	}
}

// yielding starts a background operation that yields to packs, reconfigurations and recoveries. It
// waits until none of them runs, and calls waits with the name of each one that it waits for.
func (x *exclusion) yielding(ctx context.Context, what string, giveWay func(), waits func(holder string)) (*operation, error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for {
		busy := x.busyLocked(what)
		for o := range x.others {
			if busy == nil && o.of != nil {
				busy = &BusyError{Op: what, Holder: o.what, Since: o.since}
			}
		}
		if busy == nil {
			return x.joinLocked(operation{what: what, yield: giveWay}), nil
		}
		waits(busy.Holder)
		if err := x.awaitLocked(ctx); err != nil {
			return nil, err
		}
	}
}

func (x *exclusion) joinLocked(s operation) *operation {
	if x.others == nil {
		x.others = make(map[*operation]bool)
	}
	s.since = x.m.now()
	x.others[&s] = true
	return &s
}

// leave ends an operation that share or yielding started.
func (x *exclusion) leave(s *operation) {
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(x.others, s)
	x.wakeLocked()
}

// busyLocked returns a *BusyError if a pack or a reconfiguration blocks op.
func (x *exclusion) busyLocked(op string) *BusyError {
	if x.change != nil {
		return &BusyError{Op: op, Holder: x.change.what, Since: x.change.since}
	}
	if x.pack == nil {
		return nil
	}
	return &BusyError{Op: op, Holder: "pack", Reason: x.pack.String(), Since: x.pack.Started}
}

// othersBusyLocked returns a *BusyError that names the oldest shared operation, or nil if there is
// none.
func (x *exclusion) othersBusyLocked(op string) *BusyError {
	var busy *BusyError
	for o := range x.others {
		if busy == nil || o.since.Before(busy.Since) {
			busy = &BusyError{Op: op, Holder: o.what, Since: o.since}
		}
	}
	return busy
}

// allPreemptibleLocked reports whether every shared operation either yields or is the recovery of
// one of backends, which the caller cancels.
func (x *exclusion) allPreemptibleLocked(backends []*backend, change bool) bool {
	for o := range x.others {
		canceled := o.of != nil && slices.ContainsFunc(backends, func(b *backend) bool { return b.cfg.Name == o.of.cfg.Name })
		if o.yield == nil && (o.yieldToChange == nil || !change) && !canceled {
			return false
		}
	}
	return true
}

// preempt makes the background operations yield to a recovery.
func (x *exclusion) preempt() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.preemptLocked()
}

func (x *exclusion) preemptLocked() {
	for o := range x.others {
		if o.yield != nil {
			o.yield()
		}
	}
}

// awaitLocked releases x.mu until an operation ends.
func (x *exclusion) awaitLocked(ctx context.Context) error {
	if x.changed == nil {
		x.changed = make(chan struct{})
	}
	changed := x.changed
	x.mu.Unlock()
	defer x.mu.Lock()
	select {
	case <-changed:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-x.m.ctx.Done():
		return ErrClosed
	}
}

func (x *exclusion) wakeLocked() {
	if x.changed != nil {
		close(x.changed)
		x.changed = nil
	}
}
