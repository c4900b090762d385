package raidstorage

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/placement"
)

// FORWARDER: the whole file serves callers that still work with the stored form of the record.

func (l *ledger) current() *Membership { return l.record.Load() }

func (l *ledger) set(ctx context.Context, next Membership) error {
	return l.store(ctx, membershipOf(next))
}

func (l *ledger) change(ctx context.Context, next Membership) error {
	return l.updateOrRevert(ctx, "", func(m *membership) { *m = *membershipOf(next) })
}

func (m *Mirror) followInterimLocked(_, _ *Membership) {}

func (m Membership) lacks(ctx context.Context, s Storage, l *Landmark) (string, error) {
	return membershipOf(m).lacks(ctx, s, l)
}

func (m *Membership) setMembers(backends []*backend, changed map[*backend]MemberRole) {
	next := membershipOf(*m)
	next.Backends.Reconcile(membersOf(backends, changed))
	*m = next.stored()
}

func (m *Membership) setPlacement(name string, s placement.State) {
	next := membershipOf(*m)
	next.Backends.Edit(name).Placement = s.Notable()
	*m = next.stored()
}

// next returns a copy of m with the next epoch, as the basis for an update.
func (m Membership) next(now time.Time, reason string) Membership {
	m.Epoch++
	m.Members = slices.Clone(m.Members)
	m.InSync = slices.Clone(m.InSync)
	m.Disabled = slices.Clone(m.Disabled)
	m.Unpacked = slices.Clone(m.Unpacked)
	m.Damaged = slices.Clone(m.Damaged)
	m.Uncompared = slices.Clone(m.Uncompared)
	m.New = slices.Clone(m.New)
	m.Identities = maps.Clone(m.Identities)
	m.Roles = maps.Clone(m.Roles)
	m.Left = maps.Clone(m.Left)
	m.Told = maps.Clone(m.Told)
	m.Held = maps.Clone(m.Held)
	m.Tails, m.Reached = maps.Clone(m.Tails), maps.Clone(m.Reached)
	m.Forced, m.Obeyed = slices.Clone(m.Forced), slices.Clone(m.Obeyed)
	m.Overruled = maps.Clone(m.Overruled)
	m.Joining = ""
	m.Reason = reason
	m.Time = now.UTC()
	return m
}

// uneven reports whether in-sync backends may hold different old revisions and garbage.
func (m Membership) uneven() bool {
	return m.Lock != nil || slices.ContainsFunc(m.InSync, func(name string) bool { return slices.Contains(m.Unpacked, name) })
}

// amend updates the entries of b in the record, unless b has been removed. It acquires the commit slot.
func (b *backend) amend(ctx context.Context, reason string, edit func(next *Membership)) error {
	m := b.m
	if err := m.pipeline.lockResolved(ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	if b.hasLeft() || ctx.Err() != nil {
		return context.Canceled
	}
	next := m.ledger.current().next(m.now(), reason)
	edit(&next)
	return m.ledger.set(context.WithoutCancel(ctx), next)
}

// plain reports whether r is the default, which the record omits.
func (r MemberRole) plain() bool { return r == MemberRole{} }

// rolesOf returns Membership.Roles for backends, with the overrides in changed.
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

// setListed adds or removes a name in a list of the generation. Records share those, so they are copied on write.
func setListed(list *[]string, name string, listed bool) {
	if *list = append([]string(nil), withoutNames(slices.Clone(*list), name)...); listed {
		*list = append(*list, name)
	}
}

// forgetInGeneration removes backends from the lists of the generation.
func (m *Membership) forgetInGeneration(gone func(name string) bool) {
	for _, list := range m.Generation.Lists() {
		*list = append([]string(nil), slices.DeleteFunc(slices.Clone(*list), gone)...)
	}
}

func (m Membership) isUnverified(name string) bool {
	return slices.Contains(m.Generation.Unverified, name)
}

func (m *Membership) setUnverified(name string, unverified bool) {
	setListed(&m.Generation.Unverified, name, unverified)
}

func (m Membership) identityChanged(b *backend) bool {
	known := m.Identities[b.cfg.Name]
	return known != "" && b.cfg.Identity != "" && known != b.cfg.Identity
}

// recordExternalPack records that a backend was packed outside the mirror. All backends count as
// unpacked until the mirror's next pack, so that none is blamed for the difference. That includes
// those outside the in-sync set, which may have been packed in the same way.
func (m *Membership) recordExternalPack(through TID) {
	m.PackHorizon = max(m.PackHorizon, through)
	m.Unpacked = slices.Sorted(slices.Values(m.Members))
}

func (m Membership) checkSameDatabase(ctx context.Context, s Storage, end TID) (string, error) {
	return membershipOf(m).checkSameDatabase(ctx, s, end)
}
