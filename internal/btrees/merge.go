package btrees

import (
	"errors"
	"hash/maphash"
)

// merger walks three buckets in key order, like bucket_merge in MergeTemplate.c, which explains the
// rules.
type merger struct {
	set                     bool
	old, committed, updated *bucket
	seed                    maphash.Seed
	out                     []*value
}

func mergeBuckets(c class, old, committed, updated *bucket) (*value, error) {
	for _, b := range [2]*bucket{committed, updated} {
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
	m := &merger{set: c.isSet(), old: old, committed: committed, updated: updated, seed: maphash.MakeSeed()}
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
// value.
func (m *merger) inAll() error {
	from := m.updated
	committed, err := m.change(m.committed)
	if err != nil {
		return err
	}
	if committed != unchanged {
		updated, err := m.change(m.updated)
		switch {
		case committed == changed && err != nil:
			return err
		case committed == changed && updated == changed:
			return conflictValues
		case committed > updated: // a new order of a dict is kept too, if nothing competes with it
			from = m.committed
		}
	}
	for _, b := range [3]*bucket{m.old, m.committed, m.updated} {
		if b == from {
			m.take(b)
		} else {
			b.at++
		}
	}
	return nil
}

// deleted skips an old key that is still in the bucket has, but not in the bucket gone.
func (m *merger) deleted(has, gone *bucket, conflict Conflict) error {
	same, err := m.sameValue(has)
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

// sameValue reports whether b has kept the value of the current old key.
func (m *merger) sameValue(b *bucket) (bool, error) {
	c, err := m.change(b)
	return c != changed, err
}

// change returns what b has done to the value of the current old key.
func (m *merger) change(b *bucket) (change, error) {
	if m.set {
		return unchanged, nil
	}
	return changeOf(m.seed, m.old.values[m.old.at], b.values[b.at])
}

func (m *merger) take(b *bucket) {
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
	for _, b := range [2]*bucket{m.committed, m.updated} {
		for !b.done() {
			m.take(b)
		}
	}
	return nil
}

// cut merges the bucket has, given that the other transaction deleted all remaining old keys.
func (m *merger) cut(has *bucket, conflict Conflict) error {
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
			if same, err = m.sameValue(has); err != nil {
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
