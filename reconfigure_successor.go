package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
)

// successor is a new storage that is being resynced to replace a healthy backend. That may take
// hours, so the old storage stays in sync and serves until then (rule V10):
//
//	copy  Compare and fill the new storage as in a recovery, outside the mirror.
//	swap  Holding the commit slot, with both equal, make the new storage the in-sync backend of
//	      that name in one update of the record. Then close the old storage.
//
// Both storages must be able to be open at once. Backend.Identity distinguishes them, and
// Change.InPlace names the exceptions. If they turn out to be the same file, replaceInPlace closes
// the old one first. A reconfiguration interrupts the copy, which resumes afterwards. Packs wait,
// as for a recovery.
//
// Crash points: before the swap, the record has the old Identity and the configuration the new one.
// The next start treats that as a storage replaced while the mirror was down, and recovers it.
// After the swap, the record matches.
type successor struct {
	old, fresh *backend
	slot       chan struct{} // a mutex, held during a resync
	done       chan struct{} // closed, with Mirror.mu held, when the replacement completes or is abandoned
	err        error         // why it was abandoned; valid once done is closed
	history    fillHistory   // guarded by slot
	inPlace    bool          // abandoned for a replacement in place; valid once done is closed
}

// canSucceed reports whether b can be resynced to replace old while old keeps serving.
func canSucceed(old snapshot, b Backend, inPlace []string) bool {
	identity := old.backend.cfg.Identity
	bothAreFull := old.role == MemberRole{} && b.Role == RoleFull
	isOtherStorage := identity != "" && b.Identity != "" && identity != b.Identity
	canOpenBoth := isOtherStorage && !slices.Contains(inPlace, b.Name)
	return old.serving() && bothAreFull && canOpenBoth
}

// mayServe reports whether the backend is worth keeping until its successor is in sync.
func (s backendState) mayServe() bool { return s.state != StateDisabled && s.role.Actual == RoleFull }

// reconfiguredError is the result of a replacement that a later change has superseded.
func reconfiguredError(name string) error {
	return &InvalidError{Op: "replace", Reason: fmt.Sprintf("backend %s was reconfigured during the operation", name)}
}

// run retries the resync until it succeeds or needs an operator.
func (s *successor) run() {
	m := s.fresh.m
	attempts := m.newBackoff()
	for {
		old := s.suspendIfDisabled()
		if old.state == StateDisabled {
			return // Recover resumes it
		}
		if !old.mayServe() {
			if err := s.replaceInPlace(m.ctx, false); err == nil {
				return // the new backend's supervisor takes over
			}
		}
		err := s.resync(m.ctx, RecoverOptions{}, bySupervisor)
		if err == nil || m.closing() {
			return
		}
		select {
		case <-s.done:
			return
		default:
		}
		m.cfg.Logger.Warn("replacement storage is not in sync yet; keeping the current storage", "backend", s.old.cfg.Name, "err", err)
		if needsOperator(err) || errtype.Is[lastCopyError](err) {
			return // Recover retries
		}
		select {
		case <-time.After(attempts.Next()):
		case <-s.done:
		case <-m.ctx.Done():
		}
	}
}

// resync fills the new storage and swaps it in. It resumes after an interruption by a
// reconfiguration.
func (s *successor) resync(ctx context.Context, opts RecoverOptions, by initiator) error {
	m := s.fresh.m
	select {
	case s.slot <- struct{}{}:
		defer func() { <-s.slot }()
	case <-ctx.Done():
		return ctx.Err()
	case <-m.ctx.Done():
		return ErrClosed
	}
	for {
		select {
		case <-s.done:
			if s.inPlace {
				return m.requestRecovery(ctx, recoverRequest{op: "recover", opts: opts, automatic: by == bySupervisor}, s.old.cfg.Name)
			}
			return s.err
		default:
		}
		interrupted, err := s.resyncOnce(ctx, opts, by)
		if err != nil && s.lockedByOld(err) {
			if err := s.replaceInPlace(ctx, opts.NoWait); err != nil {
				return err
			}
			continue
		}
		if !interrupted || ctx.Err() != nil || m.closing() {
			return err
		}
	}
}

// resyncOnce makes one attempt. interrupted reports that it yielded to a reconfiguration.
func (s *successor) resyncOnce(ctx context.Context, opts RecoverOptions, by initiator) (interrupted bool, err error) {
	m := s.fresh.m
	name := s.old.cfg.Name
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.ctx, cancel)()
	var yielded atomic.Bool
	release, err := m.exclusion.BeginReplacement(ctx, name, opts.NoWait, func() {
		yielded.Store(true)
		cancel()
	})
	if err != nil {
		s.resyncFailed(err)
		return false, err
	}
	defer release()
	if !s.startResync(cancel) { // the change that it waited for has superseded it
		return true, s.err
	}
	defer func() {
		if err != nil { // otherwise its supervisor has taken over
			interrupted = yielded.Load()
			s.resyncFailed(err)
		}
	}()
	target, err := s.fresh.connect(ctx, by)
	if err != nil {
		return false, err
	}
	if held := target.hold(); held != nil && !by.liftsHold() {
		err = s.fresh.explainHold(held)
	} else {
		err = s.fresh.fillSuccessor(ctx, target, opts, &s.history, s.takePlace)
	}
	if err != nil {
		s.fresh.detach(true)
		err = errors.Join(err, target.close())
	}
	return false, err
}

// takePlace swaps in the new storage, which equals the old one. The caller holds the commit slot.
func (s *successor) takePlace(ctx context.Context, a arrival) error {
	m := s.fresh.m
	name := s.old.cfg.Name
	backends := slices.Clone(m.backends)
	i := slices.Index(backends, s.old)
	switch {
	case i < 0 || s.old.snapshot().state == StateDisabled:
		return &InvalidError{Op: "replace", Reason: fmt.Sprintf("backend %s was disabled or removed during the operation", name)}
	case a.target.dead.Load():
		return fmt.Errorf("replacement storage failed during the resync")
	}
	backends[i] = s.fresh
	isUnconfirmed := a.marked && !a.reread || m.differsAfter(0)
	err := m.ledger.updateOrRevert(ctx, "replacement storage of "+name+" is in sync and active", func(next *membership) {
		e := next.Backends.Edit(name)
		e.Provenance = roster.Provenance{MayHaveOldBlobs: a.unverified, ExpectedImport: a.marked, UnconfirmedCopy: isUnconfirmed}
		e.Placement = a.target.placement.Notable()
		a.record(next)
		next.Backends.Reconcile(membersOf(backends, nil))
	})
	if err != nil {
		return err
	}
	s.fresh.updateUnverifiedWarning()
	s.swap(backends, a.last)
	m.run(s.old.closeAfterExit(m))
	m.run(s.fresh.supervised(m))
	return nil
}

// lockedFile is the error of a storage whose file is locked.
type lockedFile interface {
	error
	LockedFile() string // returns the file's path
}

// lockedByOld reports whether the new storage failed to open because the old storage has locked the
// same file. A lock held by another process is no reason to close the old storage.
func (s *successor) lockedByOld(err error) bool {
	old := s.old.snapshot().session
	locked, ok := errors.AsType[lockedFile](err)
	return old != nil && ok && old.hasFile(locked.LockedFile())
}

// hasFile reports whether path is the data file of s.
func (s *session) hasFile(path string) bool {
	file, err := os.Stat(path)
	if err != nil {
		return false
	}
	return slices.ContainsFunc([]string{s.storage.Name(), s.b.cfg.Place}, func(own string) bool { // a wrapper may change the name
		mine, err := os.Stat(own)
		return err == nil && os.SameFile(file, mine)
	})
}

// replaceInPlace closes the old storage in favor of the new one, as Change.InPlace does. It ends s.
func (s *successor) replaceInPlace(ctx context.Context, noWait bool) error {
	name := s.old.cfg.Name
	s.fresh.m.cfg.Logger.Info("closing backend storage to replace it in place", "backend", name)
	return s.fresh.m.change(ctx, noWait, func(c Change) (Change, error) {
		if s.old.snapshotLocked().successor != s {
			if s.inPlace { // a concurrent call has made the change
				return c, nil
			}
			return c, reconfiguredError(name)
		}
		i, err := c.find("replace", name)
		if err == nil {
			c.Backends[i], c.InPlace, s.inPlace = s.fresh.cfg, []string{name}, true
		}
		return c, err
	})
}
