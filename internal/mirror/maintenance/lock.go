// Package maintenance decides which of a mirror's long operations may run at the same time (rule V6).
//
//	operation            holds the lock  yields to
//	pack                 exclusively     an urgent recovery, in some phases (recovery.go)
//	change               exclusively     nothing
//	recovery             shared          a change that removes its backend
//	replacement          shared          any change
//	verification, rewind shared          nothing
//	background work      shared          packs, changes, recoveries and repairs of blobs
//
// A waiting pack or change blocks new shared operations, so that it cannot starve. Urgent recoveries are
// the exception. Operations that cannot start return a [*storage.BusyError], or wait.
//
// The lock knows backends only by name, so after a replacement a name means the new backend.
package maintenance

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/storage"
)

// Pack describes a pack to the operations that it blocks. The lock calls its methods with its mutex
// held, so they must not block.
type Pack interface {
	fmt.Stringer // its progress
	// Started returns when the pack was requested.
	Started() time.Time
	// Waits reports that the pack is the next to run, and waits for holder. An empty holder means that
	// it has acquired the lock.
	Waits(holder string)
}

// Lock is a reader-writer lock for the maintenance of one mirror. It is safe for concurrent use.
// Every wait ends with [storage.ErrClosed] when the mirror closes.
type Lock[P Pack] struct {
	now             func() time.Time
	closed          <-chan struct{}
	retryRecoveries func()

	mu      sync.Mutex // guards the fields below
	pack    *P         // nil unless a pack runs or waits
	change  *operation // nil unless a change runs or waits
	shared  map[*operation]bool
	changed chan struct{} // closed when an operation ends; nil if there are no waiters

	running   *runningPack   // nil unless a pack holds the lock
	overtakes map[string]int // how often each backend has postponed a pack; see maxOvertakes
}

// operation describes any operation but a pack. It is immutable once it holds the lock.
type operation struct {
	what    string
	since   time.Time
	backend string // the target of a recovery or replacement, or empty
	// yield, if not nil, makes the operation stop promptly and resume later, so that it delays no
	// other. It must not block.
	yield func()
	// yieldToChange is like yield, but is called only for a change.
	yieldToChange func()
	// excludesBackground keeps the operations that yield from starting, as a recovery does.
	excludesBackground bool
}

// blocks returns the error for op, which has to wait for o.
func (o *operation) blocks(op string) *storage.BusyError {
	return &storage.BusyError{Op: op, Holder: o.what, Since: o.since}
}

// New returns the lock of a mirror that closes the channel closed when it stops. The lock calls retryRecoveries,
// with its mutex held, when a recovery that it has refused may succeed.
func New[P Pack](now func() time.Time, closed <-chan struct{}, retryRecoveries func()) *Lock[P] {
	return &Lock[P]{
		now: now, closed: closed, retryRecoveries: retryRecoveries,
		shared: make(map[*operation]bool), overtakes: make(map[string]int),
	}
}

// Pack returns the pack that runs or is the next to run, if there is one.
func (l *Lock[P]) Pack() (pack P, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.pack == nil {
		return pack, false
	}
	return *l.pack, true
}

// BeginPack acquires the lock for a pack. After it succeeds, no other operation runs until [Lock.End]
// is called. A recovery calls cancel to make the pack yield. With noWait, BeginPack waits only for
// background work.
func (l *Lock[P]) BeginPack(ctx context.Context, pack P, noWait bool, cancel func()) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	err := l.awaitExclusiveLocked(ctx, claim{
		op:        "pack",
		noWait:    noWait,
		displaces: func(o *operation) bool { return o.yield != nil },
		reserve: func(holder string) {
			l.pack = &pack
			pack.Waits(holder)
			l.preemptLocked()
		},
	})
	if err != nil {
		return err
	}
	l.pack = &pack
	pack.Waits("")
	l.running = l.startPackLocked(loadhint.JobOf(ctx), cancel)
	return nil
}

// BeginChange is like BeginPack, but for a change of the configuration that removes or replaces the
// backends in gone. If it has to wait, it calls interrupt for each of them, which must cancel the recovery
// of the backend that has the name now. It waits for those recoveries to stop even if noWait is set.
func (l *Lock[P]) BeginChange(ctx context.Context, noWait bool, gone []string, interrupt func(backend string)) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	change := &operation{what: "change", since: l.now()}
	err := l.awaitExclusiveLocked(ctx, claim{
		op:     "change",
		noWait: noWait,
		displaces: func(o *operation) bool {
			return o.yield != nil || o.yieldToChange != nil || slices.Contains(gone, o.backend)
		},
		reserve: func(string) {
			l.change = change
			l.preemptLocked()
			for o := range l.shared {
				if o.yieldToChange != nil {
					o.yieldToChange()
				}
			}
			for _, backend := range gone {
				interrupt(backend)
			}
		},
	})
	if err == nil {
		l.change = change
	}
	return err
}

// claim is the request of a pack or change for the lock.
type claim struct {
	op     string
	noWait bool
	// reserve sets Lock.pack or Lock.change, which blocks new operations, and stops the shared operations
	// for which displaces is true. holder names the oldest one.
	reserve   func(holder string)
	displaces func(*operation) bool
}

// awaitExclusiveLocked waits until no other operation runs, or is the next to run.
func (l *Lock[P]) awaitExclusiveLocked(ctx context.Context, c claim) error {
	for {
		busy := l.exclusiveLocked(c.op)
		isNext := busy == nil
		if isNext {
			if busy = l.oldestSharedLocked(c.op); busy == nil {
				return nil
			}
		}
		if c.noWait && !(isNext && l.allSharedLocked(c.displaces)) {
			return busy
		}
		if isNext {
			c.reserve(busy.Holder)
		}
		err := l.awaitLocked(ctx)
		if isNext {
			l.pack, l.change = nil, nil
		}
		if err != nil {
			l.wakeLocked()
			return err
		}
	}
}

// End releases the lock after a pack or a change.
func (l *Lock[P]) End() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.pack, l.change = nil, nil // only one of them can run
	l.endPackLocked()
	l.wakeLocked()
	l.retryRecoveries()
}

// Share starts an operation that never yields, such as a verification, and returns the function that
// ends it. It waits for a pack or a change, unless noWait is set. In a [*storage.BusyError], op names
// the operation if it is refused, and what if it blocks another.
func (l *Lock[P]) Share(ctx context.Context, op, what string, noWait bool) (end func(), err error) {
	return l.share(ctx, op, &operation{what: what}, noWait)
}

// ShareWithoutBackground is like Share, but also stops the background work until the operation ends. It waits
// for that even if noWait is set.
func (l *Lock[P]) ShareWithoutBackground(ctx context.Context, op, what string, noWait bool) (end func(), err error) {
	o := &operation{what: what, excludesBackground: true}
	if end, err = l.share(ctx, op, o, noWait); err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.preemptLocked()
	for !l.allSharedLocked(func(other *operation) bool { return other.yield == nil }) {
		if err := l.awaitLocked(ctx); err != nil {
			l.leaveLocked(o)
			return nil, err
		}
	}
	return end, nil
}

// BeginReplacement is like Share, for filling the new storage of a backend while the old one serves.
// A change calls yield, which must make the operation stop promptly, and must not block.
func (l *Lock[P]) BeginReplacement(ctx context.Context, backend string, noWait bool, yield func()) (end func(), err error) {
	return l.share(ctx, "recover "+backend, &operation{what: "recovery of " + backend, backend: backend, yieldToChange: yield}, noWait)
}

func (l *Lock[P]) share(ctx context.Context, op string, o *operation, noWait bool) (end func(), err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for {
		busy := l.exclusiveLocked(op)
		if busy == nil {
			return l.joinLocked(o), nil
		}
		if noWait {
			return nil, busy
		}
		if err := l.awaitLocked(ctx); err != nil {
			return nil, err
		}
	}
}

// BeginBackground starts an operation that yields to packs, changes and recoveries, and returns the
// function that ends it. It waits until none of them runs, and calls waits with the name of each one that
// it waits for. yield must make the operation stop promptly, and must not block.
func (l *Lock[P]) BeginBackground(
	ctx context.Context, what string, yield func(), waits func(holder string),
) (end func(), err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for {
		busy := l.exclusiveLocked(what)
		for o := range l.shared {
			if busy == nil && (o.backend != "" || o.excludesBackground) {
				busy = o.blocks(what)
			}
		}
		if busy == nil {
			return l.joinLocked(&operation{what: what, yield: yield}), nil
		}
		waits(busy.Holder)
		if err := l.awaitLocked(ctx); err != nil {
			return nil, err
		}
	}
}

// Preempt makes the background operations yield to a recovery.
func (l *Lock[P]) Preempt() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.preemptLocked()
}

func (l *Lock[P]) preemptLocked() {
	for o := range l.shared {
		if o.yield != nil {
			o.yield()
		}
	}
}

// joinLocked adds o to the shared operations, and returns the function that removes it.
func (l *Lock[P]) joinLocked(o *operation) (end func()) {
	o.since = l.now()
	l.shared[o] = true
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.leaveLocked(o)
	}
}

func (l *Lock[P]) leaveLocked(o *operation) {
	delete(l.shared, o)
	l.wakeLocked()
}

// exclusiveLocked returns the error for op if a pack or a change runs or waits, or else nil.
func (l *Lock[P]) exclusiveLocked(op string) *storage.BusyError {
	if l.change != nil {
		return l.change.blocks(op)
	}
	if l.pack == nil {
		return nil
	}
	pack := *l.pack
	return &storage.BusyError{Op: op, Holder: "pack", Reason: pack.String(), Since: pack.Started()}
}

// oldestSharedLocked returns an error for op that names the oldest shared operation, or nil if there
// is none.
func (l *Lock[P]) oldestSharedLocked(op string) *storage.BusyError {
	var busy *storage.BusyError
	for o := range l.shared {
		if busy == nil || o.since.Before(busy.Since) {
			busy = o.blocks(op)
		}
	}
	return busy
}

// allSharedLocked reports whether is holds for every shared operation.
func (l *Lock[P]) allSharedLocked(is func(*operation) bool) bool {
	for o := range l.shared {
		if !is(o) {
			return false
		}
	}
	return true
}

// awaitLocked releases l.mu until an operation ends.
func (l *Lock[P]) awaitLocked(ctx context.Context) error {
	if l.changed == nil {
		l.changed = make(chan struct{})
	}
	changed := l.changed
	l.mu.Unlock()
	defer l.mu.Lock()
	select {
	case <-changed:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-l.closed:
		return storage.ErrClosed
	}
}

func (l *Lock[P]) wakeLocked() {
	if l.changed != nil {
		close(l.changed)
		l.changed = nil
	}
}
