// Package removals lists, for a ZEO server, the objects that recent restores and packs of its mirror have removed.
package removals

import (
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// Removal is a restore or a pack, which has removed objects that clients may still hold.
type Removal struct {
	// Through is later than or equal to every earlier transaction, and earlier than every later one.
	Through storage.TID
	// Garbage is what a pack removes, in ascending order. It is nil for a restore, which may have
	// removed any object up to MaxOID.
	Garbage []storage.OID
	MaxOID  storage.OID
}

// MayInclude reports whether r may have removed oid.
func (r *Removal) MayInclude(oid storage.OID) bool {
	if r.Garbage == nil {
		return oid <= r.MaxOID
	}
	_, found := slices.BinarySearch(r.Garbage, oid)
	return found
}

// List holds a mirror's recent restores and packs, so that its server can refuse new references to the
// objects that they have removed (rule C10, zeoserver/references.go). That costs additional loads in each
// examined commit, and 8 bytes for each object that a pack removes. The zero value is empty, and is safe for
// concurrent use.
type List struct {
	mu     sync.Mutex  // guards the fields below
	recent []*Removal  // replaced, never modified
	until  []time.Time // when each of them is forgotten
}

// Add remembers a removal until the given time.
func (r *List) Add(removal *Removal, until time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.recent, r.until = append(slices.Clip(r.recent), removal), append(r.until, until)
}

// Recent forgets the expired removals and returns the others, which the caller must not modify. It reads
// the clock only if there are any.
func (r *List) Recent(now func() time.Time) []*Removal {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := len(r.recent) - 1; i >= 0; i-- {
		if now().After(r.until[i]) {
			r.recent, r.until = slices.Concat(r.recent[:i], r.recent[i+1:]), slices.Delete(r.until, i, i+1)
		}
	}
	return r.recent
}
