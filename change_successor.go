package raidstorage

// Replacing a healthy backend. The mirror would be one copy short for as long as the new
// storage is filled, which may be hours. So the present storage stays in sync, and serves,
// until the new one is (V10):
//
//	copy    the new storage is compared and filled as in a recovery, but it is no member yet
//	swap    with the commit slot held and both equal: one change of the record makes the new
//	        storage the member of that name, in sync; then the present one is closed
//
// That needs two storages that can be open side by side: Backend.Identity tells them apart,
// and Change.InPlace names those for which it is not so. Where the new one turns out to be the
// file of the present one, makeWay closes that first. A change of the configuration interrupts the
// copy, which goes on after it; packs wait, as for a recovery.
//
// Crash points. Before the swap the record knows the present storage, by its identity, and the
// configuration has the new one already: at the next start that is a member which was replaced
// while the mirror was down, and it is recovered. After the swap it is what the record says.

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"time"
)

// successor is a new storage on its way to take the place of a backend.
type successor struct {
	old, fresh *backend
	turn       chan struct{} // one slot: taken by who copies
	done       chan struct{} // closed, with Mirror.mu held, when it is in sync or given up
	err        error         // why it was given up; valid once done is closed
	compared   bool          // what it holds was compared as a whole; by who has the turn
	inPlace    bool          // it was given up, as the old one had to be closed first; valid once done is closed
}

// canSucceed reports whether b can be resynced to replace old while old keeps serving.
func canSucceed(old snapshot, b Backend, inPlace []string) bool {
	identity := old.backend.cfg.Identity
	return old.serving() && old.role == MemberRole{} && b.Role == RoleFull &&
		identity != "" && b.Identity != "" && identity != b.Identity && !slices.Contains(inPlace, b.Name)
}

// mayServe reports whether the backend is worth keeping until its successor is in sync.
func (s backendState) mayServe() bool { return s.state != StateDisabled && s.role.Actual == RoleFull }

// reconfiguredError is the result of a replacement that a later change has superseded.
func reconfiguredError(name string) error {
	return &InvalidError{Op: "replace", Reason: fmt.Sprintf("backend %s was reconfigured during the operation", name)}
}

// run goes on until s is in sync, or an operator is needed.
func (s *successor) run() {
	m := s.fresh.m
	attempts := m.newBackoff()
	for {
		old := s.suspendIfDisabled()
		if old.state == StateDisabled {
			return // Recover goes on
		}
		if !old.mayServe() {
			if err := s.makeWay(m.ctx, false); err == nil {
				return // its supervisor goes on
			}
		}
		err := s.bringIn(m.ctx, RecoverOptions{})
		if err == nil || m.closing() {
			return
		}
		select {
		case <-s.done:
			return
		default:
		}
		m.cfg.Logger.Warn("replacement storage is not in sync yet; keeping the current storage", "backend", s.old.cfg.Name, "err", err)
		if needsOperator(err) {
			return // Recover tries again
		}
		timer := time.NewTimer(attempts.Next())
		select {
		case <-timer.C:
		case <-s.done:
		case <-m.ctx.Done():
		}
		timer.Stop()
	}
}

// bringIn fills the new storage and has it take its place. What interrupts it, such as a pack,
// it waits for.
func (s *successor) bringIn(ctx context.Context, opts RecoverOptions) error {
	m := s.fresh.m
	select {
	case s.turn <- struct{}{}:
		defer func() { <-s.turn }()
	case <-ctx.Done():
		return ctx.Err()
	case <-m.ctx.Done():
		return ErrClosed
	}
	for {
		select {
		case <-s.done:
			if s.inPlace {
				return m.RecoverWith(ctx, s.old.cfg.Name, opts)
			}
			return s.err
		default:
		}
		interrupted, err := s.fill(ctx, opts)
		if err != nil && s.lockedByOld(err) {
			if err := s.makeWay(ctx, opts.NoWait); err != nil {
				return err
			}
			continue
		}
		if !interrupted || ctx.Err() != nil || m.closing() {
			return err
		}
	}
}

// fill is one attempt. interrupted tells that it gave way.
func (s *successor) fill(ctx context.Context, opts RecoverOptions) (interrupted bool, err error) {
	m := s.fresh.m
	name := s.old.cfg.Name
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.ctx, cancel)()
	var gaveWay atomic.Bool
	shared, err := m.exclusion.share(ctx, "recover "+name, sharer{what: "recovery of " + name, of: s.fresh, toChange: func() {
		gaveWay.Store(true)
		cancel()
	}}, opts.NoWait)
	if err != nil {
		s.resyncFailed(err)
		return false, err
	}
	defer m.exclusion.leave(shared)
	if !s.startResync(cancel) { // the change that it waited for has ended it
		return true, s.err
	}
	defer func() {
		if err != nil { // otherwise its supervisor has taken over
			interrupted = gaveWay.Load()
			s.resyncFailed(err)
		}
	}()
	target, err := s.fresh.connect(ctx)
	if err != nil {
		return false, err
	}
	opts.Full = opts.Full || !s.compared
	r := &recovery{m: m, b: s.fresh, target: target, opts: opts}
	r.as.place = func(ctx context.Context, last TID) error { return s.takePlace(ctx, r, last) }
	if err = r.run(ctx); err != nil {
		// Only this process has written to it since, and it has the blobs that it lacked.
		s.compared = s.compared || r.last != 0 && len(r.found.LostBlobs) == 0
		s.fresh.detach(true)
		err = errors.Join(err, target.close())
	}
	return false, err
}

// takePlace makes the new storage the member. Both are equal, and the commit slot is held.
func (s *successor) takePlace(ctx context.Context, r *recovery, last TID) error {
	m := s.fresh.m
	name := s.old.cfg.Name
	backends := slices.Clone(m.backends)
	i := slices.Index(backends, s.old)
	switch {
	case i < 0 || s.old.snapshot().state == StateDisabled:
		return &InvalidError{Op: "replace", Reason: fmt.Sprintf("backend %s was disabled or removed during the operation", name)}
	case r.target.dead.Load():
		return fmt.Errorf("replacement storage failed during the resync")
	}
	backends[i] = s.fresh
	next := m.ledger.current().next(m.now(), "replacement storage of "+name+" is in sync and active")
	for _, list := range []*[]string{&next.Unpacked, &next.Damaged, &next.New} {
		*list = slices.DeleteFunc(*list, func(n string) bool { return n == name })
	}
	if r.unpacked {
		next.Unpacked = append(next.Unpacked, name)
	}
	if !slices.Contains(next.InSync, name) {
		next.InSync = append(next.InSync, name)
	}
	next.PackHorizon = max(next.PackHorizon, r.found.TargetHorizon)
	if r.collected {
		next.notePackedAlone(r.found.TargetHorizon)
	}
	next.fit(backends, nil)
	s.fresh.keepBlobPlace(&next)
	if err := m.ledger.change(ctx, next); err != nil {
		return err
	}
	s.swap(backends, last)
	m.run(s.old.closedAtLast(m))
	m.run(s.fresh.supervised(m))
	return nil
}

// lockedFile is the error of a storage whose file somebody has open.
type lockedFile interface {
	error
	LockedFile() string // its path
}

// lockedByOld tells whether the new storage could not be opened because it is the file of the
// present one, which has it locked. If another process has the file, the present storage is
// not to be given up for it.
func (s *successor) lockedByOld(err error) bool {
	old := s.old.snapshot().session
	locked, ok := errors.AsType[lockedFile](err)
	if old == nil || !ok {
		return false
	}
	file, err := os.Stat(locked.LockedFile())
	if err != nil {
		return false
	}
	mine, err := os.Stat(old.storage.Name())
	return err == nil && os.SameFile(file, mine)
}

// makeWay closes the present storage for the new one, as Change.InPlace does. It ends s.
func (s *successor) makeWay(ctx context.Context, noWait bool) error {
	name := s.old.cfg.Name
	s.fresh.m.cfg.Logger.Info("closing backend storage to replace it in place", "backend", name)
	return s.fresh.m.change(ctx, noWait, func(c Change) (Change, error) {
		if s.old.snapshotLocked().successor != s {
			return c, reconfiguredError(name)
		}
		i, err := c.find("replace", name)
		if err == nil {
			c.Backends[i], c.InPlace, s.inPlace = s.fresh.cfg, []string{name}, true
		}
		return c, err
	})
}
