package raidstorage

import (
	"slices"
	"sync/atomic"
)

// Foreteller is a storage that can predict the result of a vote without taking the commit lock. A server
// with early votes enabled answers a client from the prediction and runs the real vote at the finish.
//
// The caller must keep other transactions from changing the stored and checked objects until the
// transaction ends. A prediction is not a binding vote: the real vote can still fail for a full or
// read-only disk, a lost quorum or a pack.
type Foreteller interface {
	// Foretell tells whether a transaction with these plans would be accepted now, and whether there is
	// room on the disk for size bytes: all that was foretold and is not committed yet. This room is kept for
	// transactions whose Meta says Foretold. It does not wait for a disk, and says no if it does not know
	// at once. voter is the storage that is going to vote. If that is not this one but has it inside it may
	// refuse what this one accepts, and the answer is no (rule A4).
	Foretell(voter Storage, plans []Plan, size int64) bool

	// Packs is another number after each pack, and 0 while one may be removing objects. What a transaction with
	// garbage collection finds unreferenced may be referred to by one that was foretold before: who has it vote
	// afterwards looks whether what it refers to is there (rule A5).
	Packs() uint64
}

// Plan is an object that a transaction is going to store, or to check.
type Plan struct {
	OID    OID
	Serial TID  // as Store and CheckCurrent get it
	Check  bool // by CheckCurrent
}

// Foretell implements Foreteller, if all backends do. They have the same log, so that one is enough that knows the
// objects at once.
func (m *Mirror) Foretell(voter Storage, plans []Plan, size int64) bool {
	v := m.view.Load()
	if voter != Storage(m) || len(v.sessions) < m.tuned().WriteQuorum || m.doubts.open.Load() || !m.tids.near() || m.stopped() {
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

// Packs implements Foreteller.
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
