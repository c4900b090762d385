package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// This file changes the roles of backends. The membership record holds each backend's actual role
// next to its configured one. Promote, Demote and spares change the actual role, which persists
// across restarts. If the configured role changes, at startup or in a Change, that is a newer
// decision by the operator and takes precedence.
//
// A role changes together with the in-sync set, in a single update of the record. For Promote, that
// update is the last step of a recovery. If it is not confirmed, the previous record is restored,
// so that a role never changes halfway.

// MemberRole holds a backend's configured role and its actual role.
type MemberRole struct {
	Configured Role `json:"configured"`
	Actual     Role `json:"actual"`
}

// Promote turns an asynchronous or spare backend into a full backend. The backend is
// resynced, and then takes part in commits and reads. The new role persists across restarts,
// and the quorums are unchanged.
//
// Promote returns when the backend is in sync, or immediately if it is already full and in
// sync. After an error, the backend keeps its previous role. Errors are the same as for
// [Mirror.Recover].
func (m *Mirror) Promote(ctx context.Context, name string) error {
	return m.requestRecovery(ctx, recoverRequest{op: "promote", promote: true}, name)
}

// Demote turns a full backend into an asynchronous backend, or back into a spare if it is
// configured as one. Commits no longer wait for it, and it no longer counts toward the
// quorums. The new role persists across restarts. Demote has no effect on a backend that is
// not full.
//
// Demote returns an [*InvalidError] for an unknown name. It returns an [*UnavailableError]
// if no backend would stay in sync, or if fewer than WriteQuorum backends would stay in sync
// or remain full.
func (m *Mirror) Demote(ctx context.Context, name string) error {
	b := m.backendNamed(name)
	if b == nil {
		return &InvalidError{Op: "demote", Reason: fmt.Sprintf("unknown backend %q", name)}
	}
	if err := m.pipeline.lock(ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	role, stopped := b.snapshot().role, m.inDoubt.stopped.Load()
	switch {
	case b.hasLeft():
		return &InvalidError{Op: "demote", Reason: fmt.Sprintf("backend %q was removed", name)}
	case role.Actual != RoleFull:
		return nil
	case stopped != nil:
		return stopped
	}
	if err := m.inDoubt.resolveIfNeeded(ctx); err != nil {
		return err
	}
	quorum := max(1, m.tunables().WriteQuorum)
	if n := len(m.full()) - 1; n < quorum {
		return &UnavailableError{InSync: n, Need: quorum, Err: fmt.Errorf("without %s, %d full backends would remain", name, n)}
	}
	if err := m.checkRemaining(ctx, []*backend{b}, quorum); err != nil {
		return err
	}
	to := RoleAsync
	if role.Configured == RoleSpare {
		to = RoleSpare
	}
	role.Actual = to
	err := m.ledger.updateOrRevert(ctx, fmt.Sprintf("%s demoted to %v", name, to), func(next *membership) {
		next.Backends.Reconcile(membersOf(m.backends, map[*backend]MemberRole{b: role}))
	})
	if err != nil {
		return err
	}
	b.setRole(role)
	m.cfg.Logger.Info("backend role changed", "backend", name, "role", to.String())
	return nil
}

// A spare replaces a full backend that has been out of sync for longer than Config.SpareAfter. The
// spare's supervisor performs these steps:
//
//	claim    Reserve the unclaimed full backend that has been out of sync the longest.
//	recover  Recover the spare like any backend. Stop if the full backend returns.
//	swap     Holding the commit slot, and if the full backend is still out, exchange their roles
//	         and put the spare in sync, in one update of the record.
//
// No spare is used while fewer backends than the start quorum are in sync.
// A backend that is disabled or recovering is not claimed.
//
// Crash points: before the update, the spare is still a spare and holds a prefix of the log. After
// it, the roles are exchanged. Both states survive a restart.

// errNotNeeded stops the recovery of a spare whose claimed backend has returned.
var errNotNeeded = errors.New("spare is no longer needed")

// spare performs one step for the spare b. again is when to check next, or 0 if only a change of
// state can make a difference.
func (b *backend) spare() (again time.Duration, err error) {
	m := b.m
	out, again := b.claim()
	if out == nil {
		b.becomeStandby()
		return again, b.close()
	}
	defer func() { b.unclaim(err) }()
	m.cfg.Logger.Warn("activating spare", "backend", b.cfg.Name, "instead", out.cfg.Name)
	err = b.recover(m.ctx, RecoverOptions{}, joinMode{promotes: true, instead: out}, bySupervisor)
	if errors.Is(err, errNotNeeded) {
		m.cfg.Logger.Info("spare is no longer needed", "backend", b.cfg.Name, "instead", out.cfg.Name)
		b.becomeStandby()
		return 0, nil
	}
	if err != nil && !m.closing() {
		m.cfg.Logger.Warn("cannot activate spare", "backend", b.cfg.Name, "instead", out.cfg.Name, "err", err)
	}
	return 0, err
}

// standBy returns a disabled or failed spare to standby.
func (b *backend) standBy(ctx context.Context, r *recoverRequest) error {
	if b.snapshot().state == StateDisabled {
		return b.enable(ctx, r, func() { b.resetSpare(true) })
	}
	b.resetSpare(false)
	return nil
}
