package health

import (
	"slices"

	"github.com/zeoraid/raidstorage/storage"
)

// Remover is implemented by the Monitor of a mirror in this process.
type Remover interface {
	// Removals returns the restores and packs that are recent enough for a running request to have
	// begun before them. A pack appears at its cut, so the result is complete for a transaction that
	// has voted or is prepared. The caller must not modify it.
	Removals() []*Removal
}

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
