package raidstorage

import (
	"slices"
	"sync/atomic"
)

// Foretell implements [Foreteller]. It returns false unless all in-sync backends are
// Foretellers and have the space. Because their logs are equal, only one backend needs to
// validate the plans.
func (m *Mirror) Foretell(voter Storage, plans []Plan, size int64) bool {
	v := m.view.Load()
	if voter != Storage(m) || len(v.sessions) < m.tuned().WriteQuorum || m.doubts.open.Load() || !m.tids.near() || m.doubts.stopped.Load() != nil {
		return false
	}
	if slices.ContainsFunc(plans, func(p Plan) bool { return p.OID == 0 }) && m.packsByOthers(v) {
		return false // a pack may write the root object again, see pack_anchor.go
	}
	for _, s := range v.sessions {
		f, ok := s.storage.(Foreteller)
		switch {
		case !ok || s.dead.Load():
			return false
		case len(plans) > 0 && f.Foretell(s.storage, plans, size):
			plans = nil
		case !f.Foretell(s.storage, nil, size):
			return false
		}
	}
	return len(plans) == 0
}

// Packs implements [Foreteller].
func (m *Mirror) Packs() uint64 {
	if n := m.packs.Load(); n%2 == 0 {
		return n + 2
	}
	return 0
}

// packCount counts the beginnings and the ends of the times in which backends remove objects: it is odd
// then. Packs come one at a time.
type packCount struct{ atomic.Uint64 }

func (c *packCount) begin() { c.Store(c.Load() | 1) }

func (c *packCount) end() {
	if n := c.Load(); n%2 == 1 {
		c.Store(n + 1)
	}
}
