package btrees

import (
	"cmp"
	"errors"
)

// merger walks three buckets in key order, like bucket_merge in MergeTemplate.c, which explains the
// rules.
type merger struct {
	set                bool
	old                *bucket
	committed, updated *side
	out                []*value
}

// mergeBuckets returns the merged state. It marks an error as final if Python might merge the
// buckets by dropping a change.
func mergeBuckets(r rules, c class, old, committed, updated *bucket) (*value, error) {
	m := &merger{set: c.isSet(), old: old, committed: newSide(committed, r), updated: newSide(updated, r)}
	state, err := m.run()
	if err != nil && (err == errSharing || m.committed.hasSubtleChange(old) || m.updated.hasSubtleChange(old)) {
		err = finalError{err}
	}
	return state, err
}

func (m *merger) run() (*value, error) {
	old, committed, updated := m.old, m.committed, m.updated
	for _, b := range [2]*side{committed, updated} {
		if (old.next == nil) != (b.next == nil) {
			return nil, conflictNext
		}
		if old.next != nil {
			if order, err := compare(old.next, b.next); err != nil || order != 0 {
				return nil, conflictNext
			}
		}
	}
	if len(committed.keys) == 0 || len(updated.keys) == 0 {
		return nil, conflictEmptied
	}
	for !old.done() && !committed.done() && !updated.done() {
		if err := m.step(); err != nil {
			return nil, err
		}
	}
	if err := m.rest(); err != nil {
		return nil, err
	}
	if err := m.check(); err != nil {
		return nil, err
	}
	items := &value{kind: kindTuple, items: m.out}
	if err := checkSharing(items, committed, updated); err != nil {
		return nil, err
	}
	if old.next != nil {
		return tupleOf(items, old.next), nil
	}
	return tupleOf(items), nil
}

// step merges the next key while none of the buckets is exhausted.
func (m *merger) step() error {
	old, com, up := m.old, m.committed, m.updated
	toCommitted, err := compare(old.key(), com.key())
	if err != nil {
		return err
	}
	toUpdated, err := compare(old.key(), up.key())
	if err != nil {
		return err
	}
	switch {
	case toCommitted == 0 && toUpdated == 0:
		return m.inAll()
	case toCommitted == 0 && toUpdated > 0:
		m.take(up)
		return nil
	case toCommitted == 0:
		return m.deleted(com, up, conflictDelChange)
	case toUpdated == 0 && toCommitted > 0:
		m.take(com)
		return nil
	case toUpdated == 0:
		return m.deleted(up, com, conflictChangeDel)
	}
	between, err := compare(com.key(), up.key())
	switch {
	case err != nil:
		return err
	case between == 0:
		return conflictInserts
	case toCommitted > 0 && between > 0:
		m.take(up)
	case toCommitted > 0:
		m.take(com)
	case toUpdated > 0:
		m.take(up)
	default:
		return conflictDeletes
	}
	return nil
}

// inAll merges a key that all three buckets have. At most one transaction may have changed its
// entry.
func (m *merger) inAll() error {
	committedKept, err := m.unchanged(m.committed)
	updatedKept, updatedErr := m.unchanged(m.updated)
	switch {
	case err != nil || updatedErr == errSharing: // like Python, it lets updated replace a reference
		return cmp.Or(err, updatedErr)
	case committedKept:
		m.take(m.updated)
		m.committed.at++
	case updatedKept:
		m.take(m.committed)
		m.updated.at++
	default:
		return conflictValues
	}
	m.old.at++
	return nil
}

// deleted skips an old key that is still in the bucket has, but not in the bucket gone.
func (m *merger) deleted(has, gone *side, conflict Conflict) error {
	same, err := m.unchanged(has)
	switch {
	case err != nil:
		return err
	case !same:
		return conflict
	case gone.at == 0:
		return conflictFirstGone
	}
	m.old.at++
	has.at++
	return nil
}

// unchanged reports whether s has kept the current old entry.
func (m *merger) unchanged(s *side) (bool, error) { return s.kept(m.old, m.old.at, s.at) }

func (m *merger) take(b *side) {
	m.out = append(m.out, b.keys[b.at])
	if !m.set {
		m.out = append(m.out, b.values[b.at])
	}
	b.at++
}

// rest merges the remaining keys once a bucket is exhausted.
func (m *merger) rest() error {
	for !m.committed.done() && !m.updated.done() { // both inserted after the old keys
		order, err := compare(m.committed.key(), m.updated.key())
		switch {
		case err != nil:
			return err
		case order == 0:
			return conflictAppends
		case order > 0:
			m.take(m.updated)
		default:
			m.take(m.committed)
		}
	}
	if err := m.cut(m.committed, conflictNewCut); err != nil {
		return err
	}
	if err := m.cut(m.updated, conflictCommitCut); err != nil {
		return err
	}
	if !m.old.done() {
		return conflictCuts
	}
	for _, b := range [2]*side{m.committed, m.updated} {
		for !b.done() {
			m.take(b)
		}
	}
	return nil
}

// cut merges the bucket has, given that the other transaction deleted all remaining old keys.
func (m *merger) cut(has *side, conflict Conflict) error {
	for !m.old.done() && !has.done() {
		order, err := compare(m.old.key(), has.key())
		if err != nil {
			return err
		}
		if order > 0 {
			m.take(has)
			continue
		}
		same := false
		if order == 0 {
			if same, err = m.unchanged(has); err != nil {
				return err
			}
		}
		if !same {
			return conflict
		}
		m.old.at++
		has.at++
	}
	return nil
}

// check verifies that the merged keys ascend, as they do if all three inputs were sorted. A merge
// must not make a damaged bucket worse.
func (m *merger) check() error {
	step := 2
	if m.set {
		step = 1
	}
	if len(m.out) == 0 {
		return errors.New("the merged bucket is empty")
	}
	for i := step; i < len(m.out); i += step {
		if order, err := compare(m.out[i-step], m.out[i]); err != nil || order >= 0 {
			return errors.New("keys are out of order")
		}
	}
	return nil
}
