package raidstorage

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
)

// After a restore or an adoption, one backend has the database, and the others may take hours to fill.
// The default quorums are one until the mirror can lose a backend and still meet them (rule O11).
// Membership.Interim holds that state, so it survives restarts and failovers. The update of the record
// that admits the last required backend also clears it, so there is no crash point between the two.

// warningInterim is the kind of the warning that the write quorum is below its default.
const warningInterim = "quorum-lowered"

// quorums is a pair of a write and a start quorum.
type quorums struct{ write, start int }

// outgrewInterim reports whether the default quorums can apply.
func (m *membership) outgrewInterim() bool {
	full := m.Backends.Names(func(e roster.Entry) bool { return e.Role.Configured == RoleFull })
	quorum := limits.DefaultWriteQuorum(len(full))
	return quorum == 1 || m.Backends.CountInSync() > quorum
}

// withInterim returns t with the quorums that apply if Membership.Interim has the given value.
func (t tunables) withInterim(interim bool) *tunables {
	t.WriteQuorum, t.StartQuorum = t.regular.write, t.regular.start
	if interim && t.explicit.write == 0 {
		t.WriteQuorum, t.StartQuorum = 1, max(1, t.explicit.start)
	}
	return &t
}

// lowered reports whether the write quorum has yet to rise.
func (t tunables) lowered() bool { return t.WriteQuorum < t.regular.write }

// tuneLocked puts t into effect, with the quorums for the current record. The caller holds the commit slot.
func (m *Mirror) tuneLocked(t *tunables) {
	t = t.withInterim(m.membership().Interim)
	m.tuning.Store(t)
	if !t.lowered() {
		m.clearWarningLocked(warningInterim, "")
		return
	}
	m.setWarningLocked(Warning{
		Kind:    warningInterim,
		Message: fmt.Sprintf("the write quorum is 1 instead of %d until %d backends are in sync", t.regular.write, t.regular.write+1),
		Hint:    "it rises by itself; start, replace or remove the backends that are missing",
	})
}

// adjustQuorumsLocked adjusts the quorums to a new record. If a removal of backends has ended the interim,
// the old quorum may be out of reach, and the reconfiguration is about to set the new one.
func (m *Mirror) adjustQuorumsLocked(was, now *membership) {
	if t := m.tunables(); was.Interim != now.Interim && (now.Interim || now.Backends.CountInSync() >= t.regular.write) {
		m.tuneLocked(t)
	}
}

// With Config.CountStale, stale backends that are reachable count toward the start quorum
// (docs/develop/rules.md, S14). Every backend in the membership record has all acknowledged commits, so
// one of them is enough to resync the others, and commits still wait for the write quorum.
//
// The quorum is not simply lowered to one: a leader that is cut off from all other hosts would
// then shrink the record to its own backend, and the others could not take over.

// floorWith is floor when the given number of stale backends is reachable.
func (m *Mirror) floorWith(stale int) int {
	t := m.tunables()
	if !t.CountStale {
		return m.floor()
	}
	return max(1, min(m.floor(), t.StartQuorum-stale))
}

// floor is how many of the backends in inSync a start needs.
func (st *startup) floor(inSync []string) int {
	return st.m.floorWith(len(st.m.resyncable(inSync)))
}

// resyncable returns the open sessions of the backends outside inSync that are being
// resynced or, at startup, are about to be. The caller holds the commit slot.
func (m *Mirror) resyncable(inSync []string) (sessions []*session) {
	for _, s := range m.snapshots() {
		if !s.connected() || slices.Contains(inSync, s.name) || s.entry().Disabled {
			continue
		}
		_, mayBeForeign := m.ledger.mayBeForeign[s.backend]
		if s.state == StateRecovering || !m.started && s.role.Actual == RoleFull && !mayBeForeign {
			sessions = append(sessions, s.session)
		}
	}
	return sessions
}

// respondingStale counts the resyncable backends that respond now. An open session is not
// enough: the partition that cut off the in-sync backends may have cut it off too.
func (m *Mirror) respondingStale(ctx context.Context) (n int) {
	if !m.tunables().CountStale {
		return 0
	}
	for _, s := range m.resyncable(m.membership().Backends.InSync()) {
		if s.remote == nil || s.remote.Check(ctx) == nil {
			n++
		}
	}
	return n
}

func (m *Mirror) lacksWriteQuorum() bool {
	return len(m.view.Load().sessions) < m.tunables().WriteQuorum
}

// awaitWriteQuorum waits until enough backends are in sync for a commit, and returns false if
// the mirror closes first. A backoff that grew during a long resync would lock clients out
// for minutes after it.
func (m *Mirror) awaitWriteQuorum() bool {
	for m.lacksWriteQuorum() {
		if backoff.Sleep(m.ctx, time.Second) != nil {
			return false
		}
	}
	return true
}
