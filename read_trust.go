package raidstorage

import (
	"cmp"
	"slices"

	"github.com/zeoraid/raidstorage/internal/state/damage"
)

// Reads are spread only over backends that are known to be equal. While some are uncompared or differ, the most trusted
// one answers, and the next only if it fails (rule R9). The view holds that order, so a read takes no lock for it.

// distrust is a set of reasons to doubt the records of a backend. A greater value is worse.
type distrust int

const (
	hasDifference distrust = 1 << iota // a comparison has left a finding for it
	hasUnchecked                       // neither sums nor a comparison vouch for all of its log
	hasDamage                          // it has a damaged transaction that another backend may have intact
)

// distrust returns the reasons to doubt s, which is among serving, other than known damage.
func (s *session) distrust(serving []*session) (d distrust) {
	if s.isUncompared(serving) {
		d |= hasUnchecked
	}
	if s.m.damage.Has(s.Name(), damage.Record, damage.Contents) {
		d |= hasDifference
		if c := s.coverage.Load(); c == nil || c.Covered < c.Bytes { // disputed data gets no sums (rule Q5)
			d |= hasUnchecked
		}
	}
	return d
}

// isUncompared reports whether s may hold data that no comparison has seen. A backend without sums is no better than the
// file from which it was filled.
func (s *session) isUncompared(serving []*session) bool {
	if !s.replica.KeepsSums() {
		return s.m.awaitsFirstScrub() || slices.ContainsFunc(serving, (*session).hasUncomparedMove)
	}
	c := s.coverage.Load()
	return c == nil || c.UncomparedImport || s.b.entry().UnconfirmedCopy
}

// hasUncomparedMove reports whether the mirror has accepted the data of s without sums, and has not compared it since.
func (s *session) hasUncomparedMove() bool {
	c := s.coverage.Load()
	return c != nil && c.UncomparedImport && s.b.entry().ExpectedImport
}

// rank returns sessions with the most trusted first, or nil if any of them may answer. Equals keep their configured order.
func (m *Mirror) rank(sessions []*session) []*session {
	reasons := make(map[*session]distrust)
	for _, s := range sessions {
		if d := s.distrust(sessions); d != 0 {
			reasons[s] = d
		}
	}
	if len(reasons) == 0 {
		return nil
	}
	for _, s := range sessions {
		if m.damage.isAvoidable(s, sessions) {
			reasons[s] |= hasDamage
		}
	}
	return slices.SortedStableFunc(slices.Values(sessions), func(a, b *session) int { return cmp.Compare(reasons[a], reasons[b]) })
}

// readers returns the sessions in the order in which a read tries them.
func (v *view) readers() []*session {
	if v.ranked != nil {
		return v.ranked
	}
	return v.sessions
}

// trusted returns the sessions that may answer although no other has failed.
func (v *view) trusted() []*session {
	if v.ranked != nil {
		return v.ranked[:1]
	}
	return v.sessions
}
