package raidstorage

import (
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/internal/compare"
)

// Copies that end with the same transaction, of which one does not have all records any more.
// As somebody empties a folder, one transaction may change the folder and, for the last time,
// what was in it. A pack of one copy alone then drops a part of its last transaction: the copies
// are as whole as before (K7), though their ends are not equal by content.

// packedApart tells whether c and keep end with the same transaction, but for records that one of
// them has dropped.
func (st *starting) packedApart(ctx context.Context, c, keep copyOf) (bool, error) {
	if c.last == nil || keep.last == nil || c.end() != keep.end() || c.last.Digest == keep.last.Digest {
		return false, nil
	}
	return onWorker(ctx, st.m, "compare", keep.s, func(ctx context.Context) (bool, error) {
		return compare.SameAt(ctx, c.s.timely, keep.s.timely, c.end())
	})
}

// notePackedAlone notes that copies were packed up to a transaction, not by the mirror. All count
// as unpacked until its next pack, so that nobody is blamed for what only some have dropped: those that
// are out as well, which may have been packed like that, too, and are to come back.
func (m *Membership) notePackedAlone(through TID) {
	m.PackHorizon = max(m.PackHorizon, through)
	m.Unpacked = slices.Sorted(slices.Values(m.Members))
}
