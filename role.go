package raidstorage

import (
	"context"
	"fmt"
	"slices"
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

// assumeRoles gives each backend the role that the record has for it, if the
// configuration is still the one that the record knows. Nothing runs beside it.
func (m *Mirror) assumeRoles(record Membership) {
	for _, b := range m.backends {
		if known, ok := record.Roles[b.cfg.Name]; ok && known.Configured == b.role.Configured {
			b.role.Actual = known.Actual
		}
	}
}

// rolesOf returns the roles as the record has them.
func rolesOf(backends []*backend, changed map[*backend]MemberRole) map[string]MemberRole {
	var roles map[string]MemberRole
	for _, b := range backends {
		role, ok := changed[b]
		if !ok {
			role = b.role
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

// full returns those whose role is full. The commit slot, or mu, is held.
func (m *Mirror) full() []*backend {
	return slices.DeleteFunc(slices.Clone(m.backends), func(b *backend) bool { return b.role.Actual != RoleFull })
}

// roleNow returns what b is now.
func (b *backend) roleNow() Role {
	b.m.mu.Lock()
	defer b.m.mu.Unlock()
	return b.role.Actual
}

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
	return m.ask(ctx, recoverRequest{op: "promote", promote: true}, name)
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
	m.mu.Lock()
	stopped := m.doubts.stopped
	m.mu.Unlock()
	switch {
	case b.hasLeft():
		return &InvalidError{Op: "demote", Reason: fmt.Sprintf("backend %q was removed", name)}
	case b.role.Actual != RoleFull:
		return nil
	case stopped != nil:
		return stopped
	}
	if m.doubts.unresolved != nil {
		if err := m.doubts.resolve(ctx); err != nil {
			return err
		}
	}
	quorum := max(1, m.tuned().WriteQuorum)
	if n := len(m.full()) - 1; n < quorum {
		return &UnavailableError{InSync: n, Need: quorum, Err: fmt.Errorf("without %s, %d full backends would remain", name, n)}
	}
	if err := m.checkStaying(ctx, []*backend{b}, quorum); err != nil {
		return err
	}
	to := RoleAsync
	if b.role.Configured == RoleSpare {
		to = RoleSpare
	}
	next := m.ledger.current().next(m.now(), fmt.Sprintf("%s demoted to %v", name, to))
	next.InSync = withoutNames(next.InSync, name)
	role := map[*backend]MemberRole{b: {Configured: b.role.Configured, Actual: to}}
	next.Roles = rolesOf(m.backends, role)
	if err := m.setRoles(context.WithoutCancel(ctx), next, role); err != nil {
		return err
	}
	m.cfg.Logger.Info("backend role changed", "backend", name, "role", to.String())
	return nil
}

// setRoles writes next and relies on it, or leaves everything as it was. The commit slot
// is held.
func (m *Mirror) setRoles(ctx context.Context, next Membership, roles map[*backend]MemberRole) error {
	if err := m.ledger.change(ctx, next); err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for b, role := range roles {
		b.setRoleLocked(role, fmt.Sprintf("role changed to %v", role.Actual))
	}
	m.publishLocked(m.view.Load().last)
	return nil
}

// setRoleLocked gives b another role, with which it is not in sync. The caller holds the
// commit slot and mu, has written the record, and publishes the view.
func (b *backend) setRoleLocked(role MemberRole, reason string) {
	if b.role == role {
		return
	}
	from := b.role.Actual
	b.role = role
	if from == role.Actual {
		return
	}
	b.parked, b.pack = false, nil
	if role.Actual == RoleFull {
		b.outSince = time.Now() // the time of spares counts from here
	}
	if b.cancelRecovery != nil {
		b.cancelRecovery()
	}
	switch live := b.state == StateInSync && b.session != nil && !b.session.dead.Load(); {
	case b.state == StateDisabled:
	case role.Actual == RoleSpare:
		b.setStateLocked(eventStandsBy, reason)
	case role.Actual == RoleAsync && live:
		b.setStateLocked(eventFollows, reason)
		b.caughtUpLocked()
	default:
		b.setStateLocked(eventDropped, reason)
	}
	b.wake()
}
