package oidindex

import "github.com/zeoraid/raidstorage/storage"

// maxChanges bounds the memory of a snapshot to about 64 MB.
const maxChanges = 1 << 20

// changes holds the old positions of the objects that have changed since a snapshot began.
type changes struct {
	before map[storage.OID]int64 // 0 for objects that did not exist
	lost   bool                  // whether too many objects changed, or one was removed
}

// record saves the old position of oid, unless it has changed before.
func (c *changes) record(oid storage.OID, before int64) {
	if _, again := c.before[oid]; again || c.lost {
		return
	}
	if len(c.before) == maxChanges {
		c.before, c.lost = nil, true
		return
	}
	c.before[oid] = before
}

// BeginSnapshot starts recording changes, so that AtSnapshot can reconstruct the current state
// while the index is updated. There is at most one snapshot at a time.
func (x *Index) BeginSnapshot() { x.changes = &changes{before: make(map[storage.OID]int64)} }

// EndSnapshot stops recording changes.
func (x *Index) EndSnapshot() { x.changes = nil }

// SnapshotLost reports whether the snapshot is unusable, because an object was removed or too many
// objects have changed.
func (x *Index) SnapshotLost() bool { return x.changes.lost }

// AtSnapshot returns e as it was when the snapshot began, and false if the object did not exist.
func (x *Index) AtSnapshot(e Entry) (Entry, bool) {
	if before, changed := x.changes.before[e.OID]; changed {
		e.Pos = before
	}
	return e, e.Pos != 0
}
