package raidstorage

import (
	"context"
	"errors"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
)

// A single server whose state directory is full starts without storing its record, and serves only
// loads (rule F4). It keeps the record in memory, and treats it like an update that was not
// confirmed: the epoch is raised, and the tails are compared again, before the next commit.
//
// Raising the epoch first (rules S1, F3) fences off a predecessor's updates. None can arrive here,
// because the predecessor has released the lock of the directory (rule F1). Ids are allocated only
// from stored reservations, as always (rules C2, C9).
//
// A start still needs space for a new lock file, log file or socket, to save or complete a torn transaction, and to
// update or remove a backend that a crash has left behind.

// fullStart is the state of a start that may have to do without writing.
type fullStart struct {
	allowed bool     // set only during startup
	err     error    // why a write was skipped, or nil
	inSync  []string // the stored in-sync set
	held    TID      // the last transaction that all of these are known to hold
}

// allowFullStart lets the startup skip writes that do not fit. A first or forced start decides on a
// log, and must store that decision.
func (st *startup) allowFullStart(stored *membership) {
	l := &st.m.ledger
	_, local := l.register.(*FileRegister)
	force := st.force()
	l.full = fullStart{inSync: stored.Backends.InSync(), held: l.closedAt,
		allowed: local && stored.Epoch > 0 && (len(force) == 0 || st.forceWasApplied(force))}
	if stored.Last != nil {
		l.full.held = max(l.full.held, stored.Last.TID)
	}
}

// skips reports whether the startup continues although a write failed with err.
func (f *fullStart) skips(err error) bool {
	if !f.allowed || !isDiskFull(err) {
		return false
	}
	f.err = err
	return true
}

// loadMarks returns the high-water marks.
func (st *startup) loadMarks(ctx context.Context) (Marks, error) {
	l := &st.m.ledger
	from, err := st.m.reserve(ctx, Marks{}, Marks{})
	if l.full.skips(err) {
		ctx, cancel := pausetimer.WithTimeout(ctx, st.m.tunables().Timeouts.Register)
		defer cancel()
		return l.register.(*FileRegister).marks(ctx)
	}
	return from, err
}

// endFullStart blocks commits if a write was skipped. It refuses the start if clients would see a
// transaction that a backend in the stored record may lack, because the next start could then roll
// it back (rule P2).
func (st *startup) endFullStart(ctx context.Context) error {
	m, l := st.m, &st.m.ledger
	if l.full.allowed = false; l.full.err == nil {
		return nil
	}
	err := unavailable(l.full.err)
	shrunk := slices.ContainsFunc(l.full.inSync, func(name string) bool { return !m.membership().Backends.IsInSync(name) })
	if l.unstored.Load() && shrunk && m.view.Load().last > l.full.held {
		refused := st.refuse(ctx, err)
		if e, ok := errors.AsType[*StartError](refused); ok {
			e.Hint = "A backend must be removed from the in-sync set: free space on the disk of the state directory."
		}
		return refused
	}
	m.cfg.Logger.Error("state directory is full; commits are blocked until there is space", "err", l.full.err)
	l.epochLost = true
	m.inDoubt.markUnresolved(err)
	m.inDoubt.failing.swap(err)
	return nil
}
