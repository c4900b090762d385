package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// What a backend is to its mirror. The role that counts is the one in the membership
// record, beside the configured one: Promote, Demote and spares change it, and it stays
// over restarts. A configuration that says another role than when the record was
// written wins, at a start and in a Change: then the operator has decided anew.

// MemberRole holds a backend's configured role and its actual role.
type MemberRole struct {
	Configured Role `json:"configured"`
	Actual     Role `json:"actual"`
}

// plain tells whether the record need not mention it.
func (r MemberRole) plain() bool { return r == MemberRole{} }

// roleOf returns the actual role of a backend at startup: the recorded one, unless the configured
// role has changed since the record was written.
func (m Membership) roleOf(name string, role MemberRole) Role {
	if known, ok := m.Roles[name]; ok && known.Configured == role.Configured {
		return known.Actual
	}
	return role.Actual
}

// rolesOf returns the roles as the record has them.
func rolesOf(backends []*backend, changed map[*backend]MemberRole) map[string]MemberRole {
	var roles map[string]MemberRole
	for _, b := range backends {
		role, ok := changed[b]
		if !ok {
			role = b.snapshot().role
		}
		if role.plain() {
			continue
		}
		if roles == nil {
			roles = make(map[string]MemberRole)
		}
		roles[b.cfg.Name] = role
	}
	return roles
}

// isFull tells whether the record has a member take part in commits.
func (m Membership) isFull(name string) bool { return m.Roles[name].Actual == RoleFull }

// Promote makes a backend full through a recovery, whose last step changes the record
// once: the role and the place in the in-sync set together. Demote is one change of the
// record, too. Where that change is not confirmed the record is written again as it was,
// so that a role never changes by halves.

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
	if m.inDoubt.unresolved != nil {
		if err := m.inDoubt.resolve(ctx); err != nil {
			return err
		}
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
	next := m.ledger.current().next(m.now(), fmt.Sprintf("%s demoted to %v", name, to))
	next.InSync = withoutNames(next.InSync, name)
	role.Actual = to
	next.Roles = rolesOf(m.backends, map[*backend]MemberRole{b: role})
	if err := m.ledger.change(context.WithoutCancel(ctx), next); err != nil {
		return err
	}
	b.setRole(role)
	m.cfg.Logger.Info("backend role changed", "backend", name, "role", to.String())
	return nil
}

// Spares. A full backend that is out of sync for longer than Config.SpareAfter is
// replaced by a spare (the spare's supervisor does this):
//
//	claim    the full one that is out for longest, and that no other spare has claimed
//	recover  the spare, as any backend; it is given up when the full one comes back
//	swap     with the commit slot held, and if the full one is still out: one change of
//	         the record makes the spare full and in sync, and the other one a spare
//
// One that an operator has disabled is not replaced, nor one that is being recovered.
// Crash points: before the change of the record the spare is a spare, with a beginning of
// the log; after it the roles are exchanged. Either way they stay over a restart.

// errNotNeeded ends the recovery of a spare whose full one is back.
var errNotNeeded = errors.New("spare is no longer needed")

// spare makes one step for b. again is when to look next, 0 if something has to happen
// first.
func (b *backend) spare() (again time.Duration, err error) {
	m := b.m
	out, again := b.claim()
	if out == nil {
		b.becomeStandby()
		return again, b.close()
	}
	defer func() { b.unclaim(err) }()
	m.cfg.Logger.Warn("activating spare", "backend", b.cfg.Name, "instead", out.cfg.Name)
	err = b.recover(m.ctx, RecoverOptions{}, joinMode{promotes: true, instead: out})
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

// stillNeeded returns errNotNeeded if the recovery is a spare's whose full one is back, or
// is to stay out.
func (r *recovery) stillNeeded() error {
	if r.as.instead == nil {
		return nil
	}
	return r.b.checkClaim(r.as.instead)
}

// standBy makes a spare that was disabled, or that failed, ready again.
func (b *backend) standBy(ctx context.Context, r *recoverRequest) error {
	if b.snapshot().state == StateDisabled {
		return b.enable(ctx, r, func() { b.resetSpare(true) })
	}
	b.resetSpare(false)
	return nil
}
