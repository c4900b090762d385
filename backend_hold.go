package raidstorage

import (
	"context"
	"errors"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
)

// A backend is held if a restore lies beside it (rule O4), or one of its disks is not mounted (rule
// O10). Its opener then creates nothing, and no automatic resync writes to it. The mirror notices
// both by comparing the backend's surroundings with those that the record has accepted
// (roster.Surroundings). For a backend without data or recorded mounts, /etc/fstab takes their place.
//
// A hold is lifted when the record accepts the new surroundings, for one of these reasons:
//
//	byRecover             An operator recovers the backend.
//	byPromoteOfSpare      An operator promotes it while it is a spare, which Recover would not fill.
//	inSyncWithoutCopying  The mirror serves its log as it is.
//	hasServedRestore      Its finished restore ends at the tid at which the mirror has started.
//
// It also lapses when there is no difference any more:
//
//	the cause is gone     The disk is mounted or no longer expected, or the restored file is removed or
//	                      changes its size. The supervisor keeps retrying.
//	it is removed         The record forgets its mounts. A restore holds it again if it is added.
//
// Nothing else lifts it: no restart, retry, swap with a spare, or Promote of any other backend.

// initiator is what has asked for a backend to be opened or filled.
type initiator int

const (
	bySupervisor     initiator = iota // the running mirror itself
	byStartup                         // Open, which compares held backends too, but fills none
	byRecover                         // Mirror.Recover
	byPromote                         // Mirror.Promote, of a backend that is no spare
	byPromoteOfSpare                  // Mirror.Promote
)

// initiator returns the initiator of r, for a backend in the given role.
func (r *recoverRequest) initiator(role Role) initiator {
	switch {
	case r.automatic:
		return bySupervisor
	case !r.promote:
		return byRecover
	case role == RoleSpare:
		return byPromoteOfSpare
	}
	return byPromote
}

// liftsHold reports whether a held backend may be created and overwritten.
func (by initiator) liftsHold() bool { return by == byRecover || by == byPromoteOfSpare }

// inSyncWithoutCopying reports whether a held backend has been found complete: after a forced start, as
// a restore that is served as a new site, or after a move to another disk. The record's in-sync set does
// not show that, because a startup updates the record before it validates the backends.
func (s snapshot) inSyncWithoutCopying() bool { return s.serving() }

// hasServedRestore reports whether s has a finished restore that ends where the mirror has started, so
// that a resync undoes nothing.
func (s *session) hasServedRestore(ctx context.Context, held *placement.HeldError) bool {
	if !held.Restored {
		return false
	}
	last, err := s.storage.LastTID(ctx)
	return err == nil && last == s.m.pipeline.startedAt
}

// placementRequest returns the request for opening b.
func (b *backend) placementRequest(by initiator) placement.Request {
	e := b.entry()
	return placement.Request{
		Accepted:  e.Placement,
		Resync:    by != byStartup && !e.InSync,
		Override:  by.liftsHold(),
		Redundant: b.redundant(),
	}
}

// hold returns why s is held, or nil.
func (s *session) hold() *placement.HeldError {
	return s.placement.Hold(s.b.entry().Placement)
}

// errHeld is wrapped by the cause of every held backend.
var errHeld = errors.New("only recover fills this backend")

// explainHold adds the ways out to err, if it reports that b is held.
func (b *backend) explainHold(err error) error {
	held, ok := errors.AsType[*placement.HeldError](err)
	switch {
	case !ok || b.m.membership().Epoch == 0: // without a record, there is no server to recover it
		return err
	case held.Restored:
		return fmt.Errorf("%w; to make it the database, %s; otherwise, %w", err, b.forceHint(), errHeld)
	}
	return fmt.Errorf("%w; until then, %w", err, errHeld)
}

// forceHint describes how to start from b.
func (b *backend) forceHint() string {
	m, name := b.m, b.cfg.Name
	hint := "stop the server and start once with -force " + m.forceName(name)
	if _, cluster := termOf(m.ledger.register); cluster {
		hint = "stop all hosts and start its host first, once with -force " + m.forceName(name)
	}
	if len(m.cfg.Force) > 0 && !m.ledger.forceApplied {
		hint = "restart the server without -force, which applies only once; then " + hint
	}
	return hint
}

// openToFill is like ensureOpen, for a resync. It fails and closes the storage if b is held, unless the
// initiator lifts the hold.
func (b *backend) openToFill(ctx context.Context, by initiator) (*session, error) {
	s, err := b.ensureOpen(ctx, by)
	if err != nil {
		return nil, err
	}
	held := s.hold()
	switch e := b.entry(); {
	case e.InSync: // nothing will be copied
	case held != nil && !by.liftsHold():
		err = b.explainHold(held)
		b.setCause(err)
		return nil, errors.Join(err, b.close())
	case !s.placement.Notable().Equal(e.Placement):
		err = s.acceptPlacement(ctx, held != nil)
	}
	return s, err
}

// acceptPlacement stores the surroundings of s before a resync, so that a restart resumes it.
func (s *session) acceptPlacement(ctx context.Context, held bool) error {
	if err := s.m.checkStoreWritable(ctx); err != nil {
		return err
	}
	reason := "recorded the disks of " + s.Name()
	if held {
		reason = "an operator has asked to fill " + s.Name()
	}
	return s.b.updateEntry(ctx, reason, func(e *roster.Entry) {
		e.Placement = s.placement.Notable()
		if held { // the operator knows what is overwritten, and needs no warning
			e.Reached = 0
		}
	})
}

// recordPlacement records in e, its next entry, the surroundings of an in-sync backend, unless the update
// sets them itself.
func (s snapshot) recordPlacement(e *roster.Entry) {
	if !e.Placement.Equal(s.entry().Placement) || !s.connected() {
		return
	}
	if s.session.hold() == nil || s.inSyncWithoutCopying() {
		e.Placement = s.session.placement.Notable()
	}
}

// recordBlobPlace does the same for its blob location. hasBlobs says that some backend's location is in use.
func (s snapshot) recordBlobPlace(e *roster.Entry, hasBlobs bool) {
	switch {
	case s.session == nil || e.BlobPlace != s.entry().BlobPlace:
	case e.LacksBlobs(s.blobs) && (e.BlobPlace != "" || hasBlobs): // otherwise there may never have been blobs
		e.BlobPlace = roster.PartialBlobs
	default:
		e.BlobPlace = s.blobs.ID
	}
}

// lacksBlobs reports whether the blob location of b differs from the recorded one.
func (b *backend) lacksBlobs() bool {
	snap := b.snapshot()
	return snap.entry().LacksBlobs(snap.blobs)
}

// settleHolds ends the holds of the backends that the startup has found in sync, and explains the
// others. After a failure, the next update of the record ends them.
func (m *Mirror) settleHolds(ctx context.Context) {
	for _, s := range m.snapshots() {
		if !s.connected() {
			continue
		}
		switch held := s.session.hold(); {
		case held == nil:
		case s.inSyncWithoutCopying():
			if m.ledger.unstored.Load() {
				continue
			}
			if !held.Restored {
				m.cfg.Logger.Warn("backend is complete, although its surroundings have changed", "backend", s.name, "reason", held.Reason)
			}
			_ = s.backend.updateEntry(ctx, s.membership.Reason, func(*roster.Entry) {}) // see recordPlacement
		case s.session.hasServedRestore(ctx, held):
			_ = s.session.acceptPlacement(ctx, false)
		default:
			s.backend.setCause(s.backend.explainHold(held))
		}
	}
}
