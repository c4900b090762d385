package raidstorage

// With Config.CountStale, stale backends that are reachable count toward the start quorum
// (docs/rules.md, S14). Every backend in the membership record has all acknowledged commits, so
// one of them is enough to resync the others, and commits still wait for the write quorum.
//
// The quorum is not simply lowered to one: a leader that is cut off from all other hosts would
// then shrink the record to its own backend, and the others could not take over.

import (
	"context"
	"slices"
)

// floorWith is floor when the given number of stale backends is reachable.
func (m *Mirror) floorWith(stale int) int {
	t := m.tuned()
	if !t.CountStale {
		return m.floor()
	}
	return max(1, min(m.floor(), t.StartQuorum-stale))
}

// floor is how many of the backends in inSync a start needs.
func (st *starting) floor(inSync []string) int {
	return st.m.floorWith(len(st.m.resyncable(inSync)))
}

// resyncable returns the open sessions of the backends outside inSync that are being
// resynced or, at startup, are about to be. The caller holds the commit slot.
func (m *Mirror) resyncable(inSync []string) (sessions []*session) {
	for _, s := range m.snapshots() {
		if !s.connected() || slices.Contains(inSync, s.name) || slices.Contains(s.record.Disabled, s.name) {
			continue
		}
		_, doubtful := m.ledger.doubtful[s.backend]
		if s.state == StateRecovering || !m.started && s.role.Actual == RoleFull && !doubtful {
			sessions = append(sessions, s.session)
		}
	}
	return sessions
}

// respondingStale counts the resyncable backends that respond now. An open session is not
// enough: the partition that cut off the in-sync backends may have cut it off too.
func (m *Mirror) respondingStale(ctx context.Context) (n int) {
	if !m.tuned().CountStale {
		return 0
	}
	for _, s := range m.resyncable(m.ledger.current().InSync) {
		if s.remote == nil {
			n++
			continue
		}
		bounded, cancel := context.WithTimeout(ctx, checkWithin)
		if s.remote.Check(bounded) == nil {
			n++
		}
		cancel()
	}
	return n
}
