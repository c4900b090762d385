package raidstorage

import (
	"context"
	"slices"
	"sync"
	"time"
)

// exclusion keeps packs and changes of the configuration apart from each other, and from
// recoveries and verifications (V6): those run beside each other, a pack or a change
// runs alone. One that waits lets none of them begin, so that it gets its turn.
type exclusion struct {
	m *Mirror

	mu      sync.Mutex    // guards the fields below; taken before Mirror.mu
	pack    *PackProgress // replaced, never changed in place; nil: no pack runs or waits
	change  *operation    // nil: no change runs or waits
	others  map[*operation]bool
	changed chan struct{} // closed when one of them ends; nil if nobody waits
}

// operation is a recovery or verification that runs. It is never changed.
type operation struct {
	what  string
	since time.Time
	of    *backend // that is recovered, nil for what is no recovery
	// giveWay, if not nil, ends it within a moment: it goes on later. It holds up nobody. Like
	// yieldToChange it must not wait.
	yield func()
	// yieldToChange is the same for changes of the configuration only.
	yieldToChange func()
}

// packProgress returns the progress of the pack that runs or waits, nil if there is none.
func (x *exclusion) packProgress() *PackProgress {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.pack
}

// progress replaces what Status shows of the pack that runs, and tells the watchers if update
// wants that: in the order in which it happened.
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

// beginPack begins a pack: when it returns nil none of the others runs, and none
// begins until end is called.
func (x *exclusion) beginPack(ctx context.Context, progress *PackProgress, noWait bool) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	for {
		busy := x.busyLocked("pack")
		if busy == nil {
			busy = x.othersBusyLocked("pack")
		}
		if busy == nil {
			x.pack = progress
			return nil
		}
		free := x.pack == nil && x.change == nil
		if noWait && !(free && x.allPreemptibleLocked(nil, false)) {
			return busy
		}
		mine := false
		if free { // announce it
			waiting := *progress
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

// beginChange begins a change of the configuration, as exclusive does a pack. It cancels
// the recoveries of those that leave, and waits for their ends even if noWait is set.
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
				b.interrupt()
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

// end ends a pack or a change, and lets the others begin.
func (x *exclusion) end() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.pack, x.change = nil, nil // only one of them can run
	x.wakeLocked()
	x.m.wakeAll()
}

// share begins a recovery or verification. If a pack or a change is in the way it waits, or
// returns *BusyError if noWait is set.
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

// yielding begins a verification that gives way, when nothing runs for which it does:
// packs, changes and recoveries. waits is called with what it waits for.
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

// leave ends what share or yielding began.
func (x *exclusion) leave(s *operation) {
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(x.others, s)
	x.wakeLocked()
}

// busy says that a pack or a change is in the way of op, nil if none is.
func (x *exclusion) busy(op string) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	if busy := x.busyLocked(op); busy != nil {
		return busy
	}
	return nil
}

// awaitFree waits until no pack, and no change of the configuration, is in the way.
func (x *exclusion) awaitFree(ctx context.Context) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	for x.busyLocked("") != nil {
		if err := x.awaitLocked(ctx); err != nil {
			return err
		}
	}
	return nil
}

// busyLocked says that a pack or a change is in the way, nil if none is.
func (x *exclusion) busyLocked(op string) *BusyError {
	if x.change != nil {
		return &BusyError{Op: op, Holder: x.change.what, Since: x.change.since}
	}
	if x.pack == nil {
		return nil
	}
	return &BusyError{Op: op, Holder: "pack", Reason: x.pack.String(), Since: x.pack.Started}
}

// othersBusyLocked names the oldest of the others that is in the way, nil if none is.
func (x *exclusion) othersBusyLocked(op string) *BusyError {
	var busy *BusyError
	for o := range x.others {
		if busy == nil || o.since.Before(busy.Since) {
			busy = &BusyError{Op: op, Holder: o.what, Since: o.since}
		}
	}
	return busy
}

// allPreemptibleLocked tells whether all that runs are recoveries of backends, which are
// cancelled, and what gives way.
func (x *exclusion) allPreemptibleLocked(backends []*backend, change bool) bool {
	for o := range x.others {
		if o.yield == nil && (o.yieldToChange == nil || !change) && !slices.Contains(backends, o.of) {
			return false
		}
	}
	return true
}

// preempt ends those that give way, for a recovery.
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

// awaitLocked frees the lock until something ends.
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
