package oidindex

import "github.com/zeoraid/raidstorage/storage"

// maxChanges bounds the memory of a snapshot to about 64 MB.
const maxChanges = 1 << 20

// changes holds the old positions of the objects that have changed since a snapshot began.
type changes struct {
	end    int64 // of the log at that time
	before map[storage.OID]int64
	lost   bool // whether too many objects changed, or one was removed or moved back
}

// record saves the old position of oid, if that belongs to the snapshot.
func (c *changes) record(oid storage.OID, before, after int64) {
	switch {
	case c.lost:
	case after < c.end || len(c.before) == maxChanges:
		c.before, c.lost = nil, true
	case before != 0 && before < c.end:
		c.before[oid] = before
	}
}

// BeginSnapshot starts recording changes, so that AtSnapshot can reconstruct the current state
// while the index is updated. All current positions must be less than end. There is at most one
// snapshot at a time.
func (x *Index) BeginSnapshot(end int64) {
	x.changes = &changes{end: end, before: make(map[storage.OID]int64)}
}

// EndSnapshot stops recording changes.
func (x *Index) EndSnapshot() { x.changes = nil }

// SnapshotLost reports whether the snapshot is unusable, because an object was removed or set to a
// position before its end, or too many objects have changed.
func (x *Index) SnapshotLost() bool { return x.changes.lost }

// AtSnapshot returns e as it was when the snapshot began, and false if the object did not exist.
func (x *Index) AtSnapshot(e Entry) (Entry, bool) {
	if e.Pos >= x.changes.end {
		e.Pos = x.changes.before[e.OID]
	}
	return e, e.Pos != 0
}
