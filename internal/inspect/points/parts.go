package points

// A point also includes unrelated commits that merely came earlier. This file records which commits may really
// belong together, so that a mirror can keep more than a point includes (rule O14).

import (
	"slices"
	"sort"

	"github.com/zeoraid/raidstorage/storage"
)

// needsLocked returns the entry of site.needs for the next point, cut, which adds the given numbers of queued
// commits.
func (s *site) needsLocked(cut vector, counts []int) []vector {
	var all []vector // it is copied before each change
	if n := len(s.needs); n > 0 {
		all = s.needs[n-1]
	} else {
		all = slices.Repeat([]vector{make(vector, len(cut))}, len(cut))
	}
	// The parts of what is committed during a hold are unknown, and may be any commit of this point.
	held := slices.ContainsFunc(s.mirrors, func(m *Mirror) bool { return s.floor[m.index] > m.end })
	for i, m := range s.mirrors {
		for _, v := range m.queue[:counts[i]] {
			parts := v.needs
			if held {
				parts = cut
			}
			for other, tid := range parts {
				if other != i && tid > all[i][other] {
					all = slices.Clone(all)
					all[i] = slices.Clone(all[i])
					all[i][other] = tid
				}
			}
		}
	}
	return all
}

// Needs returns how far the site's other mirrors must reach to have every possible part of the transaction tid. It
// omits those that have none, and is nil if the parts are unknown. m may be nil.
func (m *Mirror) Needs(tid storage.TID) Point {
	if m == nil {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	i := sort.Search(len(m.points), func(i int) bool { return m.points[i][m.index] >= tid })
	if tid <= m.start || i == len(m.points) || len(m.mirrors) == 1 {
		return nil
	}
	needs := make(Point)
	for other, part := range m.needs[i][m.index] {
		if part != 0 {
			needs[m.mirrors[other].name] = part
		}
	}
	return needs
}

// Halt describes the log of a mirror that no longer commits. It is stored and sent, so it may only gain fields.
type Halt struct {
	Last storage.TID `json:"last"`
	// Shared holds, for each other mirror of its site, the last transaction of this one that may have a part there.
	Shared Point `json:"shared"`
	// Failed is false if the server has stopped.
	Failed bool `json:"failed,omitempty"`
	// Others describes those mirrors at the same moment, if this one has failed. They may have committed since.
	Others map[string]*Halt `json:"others,omitempty"`
}

// Halt describes the commits so far. It returns nil if m is nil.
func (m *Mirror) Halt(failed bool) *Halt {
	if m == nil {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	h := m.haltLocked()
	if failed {
		h.Failed, h.Others = true, make(map[string]*Halt)
		for _, other := range m.mirrors {
			if other != m {
				h.Others[other.name] = other.haltLocked()
			}
		}
	}
	return h
}

func (m *Mirror) haltLocked() *Halt {
	h := &Halt{Last: m.lastLocked(), Shared: make(Point)}
	settled := len(m.queue) == 0 && len(m.points) > 0 && m.holds == 0 && m.floor.within(m.points[len(m.points)-1])
	for _, other := range m.mirrors {
		switch {
		case other == m:
		case settled:
			h.Shared[other.name] = max(m.start, m.needs[len(m.needs)-1][other.index][m.index])
		default:
			h.Shared[other.name] = h.Last
		}
	}
	return h
}
