package objgraph

import (
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/internal/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// Needed reports whether s would lack its root, or refer to one of oids, after a pack to through that
// removes garbage. A record that cannot be parsed may refer to anything. Both lists are in ascending order.
func Needed(ctx context.Context, s storage.Storage, oids, garbage []storage.OID, through storage.TID) (bool, error) {
	wanted := func(oid storage.OID) bool {
		_, found := slices.BinarySearch(oids, oid)
		return found
	}
	referrers := make(map[storage.OID]bool)
	for txn, err := range s.Iterate(ctx, 0, storage.MaxTID) {
		if err != nil {
			return false, err
		}
		for r, err := range txn.Records {
			if err != nil {
				return false, err
			}
			if txn.TID <= through {
				delete(referrers, r.OID) // the pack removes the previous revision
				if _, removed := slices.BinarySearch(garbage, r.OID); removed {
					continue
				}
			}
			if refs, err := pickleref.References(nil, r.Data); r.Data != nil && (err != nil || slices.ContainsFunc(refs, wanted)) {
				referrers[r.OID] = true
			}
		}
	}
	return len(referrers) > 0 || slices.Contains(garbage, 0), nil
}
