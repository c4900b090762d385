package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/disk/placement"
)

// A backend is held if a restore lies beside it (rule O4), or one of its disks is not mounted (rule
// O10). Its opener then creates nothing, and no automatic resync writes to it. The supervisor keeps
// retrying, so the backend returns by itself when the cause is gone.
//
// The hold also ends when the record accepts the backend's surroundings (Membership.Placements):
// when an operator recovers it, or when it is in sync without any copying. The latter covers a
// forced start, a restore that is served as a new site, and files that were moved to another disk.

// overrideKey marks the context of a recovery that an operator has requested.
type overrideKey struct{}

func withOverride(ctx context.Context) context.Context {
	return context.WithValue(ctx, overrideKey{}, true)
}

func overrides(ctx context.Context) bool { return ctx.Value(overrideKey{}) != nil }

// placementRequest returns the request for opening b.
func (b *backend) placementRequest(ctx context.Context) placement.Request {
	record, name := b.m.ledger.current(), b.cfg.Name
	return placement.Request{
		Accepted:  record.Placements[name],
		Resync:    ctx.Value(startingKey{}) == nil && !slices.Contains(record.InSync, name),
		Override:  overrides(ctx),
		Redundant: b.redundant(),
	}
}

// startingKey marks the context with which a startup opens backends. It compares held ones too.
type startingKey struct{}

// hold returns why s is held, or nil.
func (s *session) hold() *placement.HeldError {
	return s.placement.Hold(s.m.ledger.current().Placements[s.b.cfg.Name])
}

// explainHold adds the ways out to err, if it reports that b is held.
func (b *backend) explainHold(err error) error {
	held, ok := errors.AsType[*placement.HeldError](err)
	switch {
	case !ok || b.m.ledger.current().Epoch == 0: // without a record, there is no server to recover it
		return err
	case held.Restored:
		return fmt.Errorf("%w; to make it the database, %s; otherwise, %s", err, b.forceHint(), placement.OnlyRecover)
	}
	return fmt.Errorf("%w; until then, %s", err, placement.OnlyRecover)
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

// openToFill is like ensureOpen, for a resync. It fails and closes the storage if b is held, unless an
// operator has requested the resync.
func (b *backend) openToFill(ctx context.Context) (*session, error) {
	s, err := b.ensureOpen(ctx)
	if err != nil {
		return nil, err
	}
	held := s.hold()
	switch snap := b.snapshot(); {
	case slices.Contains(snap.record.InSync, snap.name): // nothing will be copied
	case held != nil && !overrides(ctx):
		err = b.explainHold(held)
		b.setReason(err.Error())
		return nil, errors.Join(err, b.close())
	case !s.placement.Notable().Equal(snap.record.Placements[snap.name]):
		err = s.acceptPlacement(ctx, held != nil)
	}
	return s, err
}

// acceptPlacement stores the surroundings of s before a resync, so that a restart resumes it.
func (s *session) acceptPlacement(ctx context.Context, held bool) error {
	if err := s.m.checkStoreWritable(ctx); err != nil {
		return err
	}
	name := s.b.cfg.Name
	return s.b.amend(ctx, "recorded the disks of "+name, func(next *Membership) {
		next.setPlacement(name, s.placement)
		if held { // the operator knows what is overwritten, and needs no warning
			next.Reason = "an operator has asked to fill " + name
			delete(next.Reached, name)
		}
	})
}

// recordPlacements records the surroundings of the open in-sync backends, except those already changed
// in next. A held backend must be serving, because a startup updates the record before it validates.
func (l *ledger) recordPlacements(next *Membership) {
	for _, s := range l.m.snapshots() {
		if s.connected() && slices.Contains(next.InSync, s.name) && next.Placements[s.name].Equal(s.record.Placements[s.name]) &&
			(s.serving() || s.session.hold() == nil) {
			next.setPlacement(s.name, s.session.placement)
		}
	}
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
		case !s.serving() && held.Restored && s.session.endsAt(ctx, m.pipeline.startedAt): // the same restore is served
			_ = s.session.acceptPlacement(ctx, false)
		case !s.serving():
			s.backend.setReason(s.backend.explainHold(held).Error())
		case !m.ledger.unstored.Load():
			if !held.Restored {
				m.cfg.Logger.Warn("backend is complete, although its surroundings have changed", "backend", s.name, "reason", held.Reason)
			}
			_ = s.backend.amend(ctx, s.record.Reason, func(*Membership) {}) // see recordPlacements
		}
	}
}

// endsAt reports whether tid is known to be the last transaction of s.
func (s *session) endsAt(ctx context.Context, tid TID) bool {
	last, err := s.timed.LastTID(ctx)
	return err == nil && last == tid
}

// setPlacement stores the surroundings of a backend. Records share the map, so it is copied on write.
func (m *Membership) setPlacement(name string, s placement.State) {
	if s = s.Notable(); s.Equal(m.Placements[name]) {
		return
	}
	m.Placements = maps.Clone(m.Placements)
	ensureMap(&m.Placements)
	if m.Placements[name] = s; s.Equal(placement.State{}) {
		delete(m.Placements, name)
	}
	if len(m.Placements) == 0 {
		m.Placements = nil
	}
}
