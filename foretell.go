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
	// Foretell pre-validates a vote. It reports whether a transaction with these plans would
	// be accepted now, and whether the disk has space for size bytes, the total of all
	// pre-validated transactions that are not yet committed. That space is reserved for
	// transactions that set [Meta.Foretold]. Foretell does not wait for disk I/O, and
	// returns false if it cannot decide immediately.
	//
	// voter is the storage that will run the real vote. If voter wraps this storage,
	// Foretell returns false, because the wrapper might reject a transaction that this
	// storage accepts.
	Foretell(voter Storage, plans []Plan, size int64) bool

	// Packs returns a value that changes after every pack, or 0 while a pack may be removing
	// objects. A pack with garbage collection can remove an object that a pre-validated
	// transaction references. If the value has changed since pre-validation, the caller must
	// check at the real vote that the referenced objects still exist.
	Packs() uint64
}

// Plan is a transaction's intent to store or check one object. See [Foreteller].
type Plan struct {
	OID    OID
	Serial TID  // the serial passed to Store or CheckCurrent
	Check  bool // true for CheckCurrent, false for Store
}

// Foretell implements [Foreteller]. It returns false unless all in-sync backends are
// Foretellers and have the space. Because their logs are equal, only one backend needs to
// validate the plans.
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
