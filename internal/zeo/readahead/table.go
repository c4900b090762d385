package readahead

import "github.com/zeoraid/raidstorage/storage"

// table is a set-associative cache keyed by oid. It starts small and doubles up to limit entries.
// From then on a new entry replaces the least recently written one of its set.
type table[V any] struct {
	limit int // a power of two
	sets  []set[V]
}

const (
	ways        = 8
	initialSets = 64
)

type set[V any] struct {
	oids   [ways]storage.OID
	n      uint8
	order  [ways]uint8 // indexes of the entries, the least recently written first
	values [ways]V
}

func (t *table[V]) setOf(oid storage.OID) *set[V] {
	return &t.sets[uint64(oid)*0x9e3779b97f4a7c15>>40&uint64(len(t.sets)-1)]
}

// get returns the entry of oid, or the zero value.
func (t *table[V]) get(oid storage.OID) (v V) {
	if t.sets == nil {
		return v
	}
	s := t.setOf(oid)
	for i, o := range s.oids[:s.n] {
		if o == oid {
			return s.values[i]
		}
	}
	return v
}

// entry returns the entry of oid for writing, and adds it if necessary. The pointer is valid until
// the next call.
func (t *table[V]) entry(oid storage.OID) *V {
	if t.sets == nil {
		t.sets = make([]set[V], initialSets)
	}
	s := t.setOf(oid)
	for rank, i := range s.order[:s.n] {
		if s.oids[i] == oid {
			s.promote(rank)
			return &s.values[i]
		}
	}
	if s.n == ways && len(t.sets)*ways < t.limit {
		t.grow()
		return t.entry(oid)
	}
	if s.n < ways {
		s.order[s.n] = s.n
		s.n++
	} else {
		s.promote(0)
	}
	i := s.order[s.n-1]
	var zero V
	s.oids[i], s.values[i] = oid, zero
	return &s.values[i]
}

func (s *set[V]) promote(rank int) {
	for ; rank+1 < int(s.n); rank++ {
		s.order[rank], s.order[rank+1] = s.order[rank+1], s.order[rank]
	}
}

func (t *table[V]) grow() {
	old := t.sets
	t.sets = make([]set[V], 2*len(old))
	for j := range old {
		s := &old[j]
		for _, i := range s.order[:s.n] {
			*t.entry(s.oids[i]) = s.values[i]
		}
	}
}
