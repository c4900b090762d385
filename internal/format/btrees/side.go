package btrees

import (
	"errors"
	"hash/maphash"
	"slices"
)

var (
	errReplaced = errors.New("a reference was replaced, and persistent objects cannot be compared reliably")
	errSharing  = errors.New("keys share a mutable value, and the transactions treat it differently")
)

// side is the bucket of one transaction, and what is known about its relation to the old bucket.
//
// Keys can share a list, a dict or an instance, and a change through one key then shows in all. To
// preserve that, the merge identifies the objects of each unchanged entry with the old ones.
type side struct {
	*bucket
	rules
	successors map[*value]*value // maps the old objects that it has kept to its own
}

func newSide(b *bucket, r rules) *side {
	return &side{bucket: b, rules: r, successors: make(map[*value]*value)}
}

// kept reports whether entry j of s is the unchanged entry i of old. The keys count too, because
// different keys such as 1 and True can select the same entry.
func (s *side) kept(old *bucket, i, j int) (bool, error) {
	c := comparison{rules: s.rules}
	same := c.equal(old.keys[i], s.keys[j])
	if same && old.values != nil {
		a, b := old.values[i], s.values[j]
		same = (a.kind == kindNone) == (b.kind == kindNone) && c.equal(a, b) // BTrees compares None with anything
	}
	switch {
	case c.unsure:
		return false, errReplaced
	case !same:
		return false, nil
	}
	for a, b := range c.forward {
		if s.successors[a] != b && (s.successors[a] != nil || b.origin != nil) {
			return false, errSharing
		}
		s.successors[a], b.origin = b, a
	}
	return true, nil
}

// checkSharing returns an error if v contains an old object that a side may have modified.
func checkSharing(v *value, sides ...*side) error {
	if v.origin != nil {
		if slices.ContainsFunc(sides, func(s *side) bool { return s.successors[v.origin] == nil }) {
			return errSharing
		}
		return nil // its parts were kept with it
	}
	for _, item := range v.items {
		if err := checkSharing(item, sides...); err != nil {
			return err
		}
	}
	return nil
}

// hasSubtleChange reports whether s has changed an entry in a way that Python's comparison may not
// notice. It pairs the keys by their hashes, so it also works if their order is unknown.
func (s *side) hasSubtleChange(old *bucket) bool {
	at := make(map[uint64]int, len(s.keys))
	for j, key := range s.keys {
		at[s.hash(key)] = j
	}
	for i, key := range old.keys {
		j, ok := at[s.hash(key)]
		if !ok {
			continue
		}
		if same, _ := s.kept(old, i, j); !same && (old.values == nil || !s.distinct(old.values[i], s.values[j])) {
			return true
		}
	}
	return false
}

// rules holds the parameters of all comparisons in one merge.
type rules struct {
	seed    maphash.Seed // values cache their hashes
	python2 bool         // dicts have no order
}
