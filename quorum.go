package raidstorage

import (
	"fmt"

	"github.com/zeoraid/raidstorage/internal/mirror/limits"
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
