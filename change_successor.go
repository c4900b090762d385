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

// successors are the new storages on their way, guarded by Mirror.mu.
type successors struct{ all []*successor } // replaced, never changed in place

// successor is a new storage on its way to take the place of a backend.
type successor struct {
	old, fresh *backend
	turn       chan struct{} // one slot: taken by who copies
	done       chan struct{} // closed, with Mirror.mu held, when it is in sync or given up
	err        error         // why it was given up; valid once done is closed
	compared   bool          // what it holds was compared as a whole; by who has the turn
	reason     string        // why it is not in sync yet; guarded by Mirror.mu
	inPlace    bool          // it was given up, as the old one had to be closed first; valid once done is closed
}

// succeedsLocked tells whether b can take the place of old while that one serves. mu is held.
func succeedsLocked(old *backend, b Backend, inPlace []string) bool {
	return old.state == StateInSync && old.session != nil && !old.session.dead.Load() &&
		old.role == MemberRole{} && b.Role == RoleFull &&
		old.cfg.Identity != "" && b.Identity != "" && old.cfg.Identity != b.Identity && !slices.Contains(inPlace, b.Name)
}

// countsLocked tells whether b may serve, so that it is kept until its new storage is in sync.
func (b *backend) countsLocked() bool {
	return b.state != StateDisabled && b.role.Actual == RoleFull
}

// succeedLocked begins what a change has decided, and ends what it has overtaken. mu is held.
func (p *changePlan) succeedLocked() {
	m := p.m
	x := &m.successors
	for _, s := range x.all {
		if slices.Contains(p.gone, s.old) || slices.ContainsFunc(p.successors, func(n *successor) bool { return n.old == s.old }) {
			x.giveUpLocked(s, &InvalidError{Op: "replace", Reason: fmt.Sprintf("backend %s was reconfigured during the operation", s.old.cfg.Name)})
		}
	}
	for _, s := range p.successors {
		x.all = append(slices.Clone(x.all), s)
		if m.cfg.AutoRecover == AutoRecoverOn {
			s.reason = "resync in progress"
			m.run(func() { s.run() })
		} else {
			s.reason = "waiting for an operator to run recover"
		}
	}
}

func (x *successors) giveUpLocked(s *successor, err error) {
	x.all = slices.DeleteFunc(slices.Clone(x.all), func(o *successor) bool { return o == s })
	s.err = err
	close(s.done)
	if s.fresh.cancelRecovery != nil {
		s.fresh.cancelRecovery()
	}
}

// of returns what is to take the place of a backend, nil if nothing is.
func (x *successors) of(name string) *successor {
	i := slices.IndexFunc(x.all, func(s *successor) bool { return s.old.cfg.Name == name })
	if i < 0 {
		return nil
	}
	return x.all[i]
}

// run goes on until s is in sync, or an operator is needed.
func (s *successor) run() {
	m := s.fresh.m
	attempts := m.newBackoff()
	for {
		m.mu.Lock()
		serves, disabled := s.old.countsLocked(), s.old.state == StateDisabled
		if disabled {
			s.reason = "the backend is disabled"
		}
		m.mu.Unlock()
		if disabled {
			return // Recover goes on
		}
		if !serves {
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
		if isA[*DivergedError](err) || isA[*DifferenceError](err) {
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
		if err != nil {
			m.mu.Lock()
			s.reason = err.Error()
			m.mu.Unlock()
		}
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
		return false, err
	}
	defer m.exclusion.leave(shared)
	m.mu.Lock()
	s.fresh.cancelRecovery = cancel
	s.fresh.state = StateRecovering
	s.fresh.recovery = &RecoveryProgress{Backend: name, Phase: PhaseCompare, Started: m.now(), TransactionsToDo: -1, BytesToDo: -1}
	m.mu.Unlock()
	defer func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		if err != nil { // else it has its supervisor
			interrupted = gaveWay.Load()
			s.fresh.cancelRecovery, s.fresh.recovery = nil, nil
		}
	}()
	target, err := s.fresh.open(ctx)
	if err != nil {
		return false, err
	}
	m.mu.Lock()
	s.fresh.session = target // so that its faults are noted
	m.mu.Unlock()
	opts.Full = opts.Full || !s.compared
	r := &recovery{m: m, b: s.fresh, target: target, opts: opts}
	r.as.place = func(ctx context.Context, last TID) error { return s.takePlace(ctx, r, last) }
	if err = r.run(ctx); err != nil {
		// Only this process has written to it since, and it has the blobs that it lacked.
		s.compared = s.compared || r.last != 0 && len(r.found.LostBlobs) == 0
		m.mu.Lock()
		s.fresh.session = nil
		m.mu.Unlock()
		err = errors.Join(err, target.close())
	}
	return false, err
}

// takePlace makes the new storage the member. Both are equal, and the commit slot is held.
func (s *successor) takePlace(ctx context.Context, r *recovery, last TID) error {
	m := s.fresh.m
	name := s.old.cfg.Name
	m.mu.Lock()
	backends := slices.Clone(m.backends)
	i := slices.Index(backends, s.old)
	disabled := s.old.state == StateDisabled
	m.mu.Unlock()
	switch {
	case i < 0 || disabled:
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
	m.mu.Lock()
	m.backends, s.fresh.cancelRecovery = backends, nil
	if s.old.session != nil {
		s.old.session.dead.Store(true) // its supervisor closes it
	}
	s.old.state = StateDisabled // no event: the name is in sync before and after
	if s.old.cancelRecovery != nil {
		s.old.cancelRecovery()
	}
	close(s.old.left)
	s.fresh.setStateLocked(eventConfirmed, "replaced the previous storage")
	m.publishLocked(last)
	m.successors.giveUpLocked(s, nil)
	m.mu.Unlock()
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
	s.fresh.m.mu.Lock()
	old := s.old.session
	s.fresh.m.mu.Unlock()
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
		if s.fresh.m.successors.of(name) != s {
			return c, &InvalidError{Op: "replace", Reason: fmt.Sprintf("backend %s was reconfigured during the operation", name)}
		}
		i, err := c.find("replace", name)
		if err == nil {
			c.Backends[i], c.InPlace, s.inPlace = s.fresh.cfg, []string{name}, true
		}
		return c, err
	})
}
