package objgraph

import (
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// Needed reports whether a pack of s to through that removes garbage would remove the root, or leave a
// reference that dangles in any remaining state. A record that cannot be parsed may refer to anything.
func Needed(ctx context.Context, s storage.Storage, garbage []storage.OID, through storage.TID) (bool, error) {
	missing := make(map[storage.OID]bool, len(garbage))
	for _, oid := range garbage {
		missing[oid] = true
	}
	isMissing := func(oid storage.OID) bool { return missing[oid] }
	referrers := make(map[storage.OID]bool)
	for txn, err := range s.Iterate(ctx, 0, storage.MaxTID) {
		if err != nil {
			return false, err
		}
		var later []storage.OID // the transaction may store these itself
		for r, err := range txn.Records {
			if err != nil {
				return false, err
			}
			refs, err := pickleref.References(nil, r.Data)
			if txn.TID > through {
				delete(missing, r.OID)
				later, refs = append(later, refs...), nil
			} else {
				delete(referrers, r.OID) // the pack removes the previous revision
			}
			if r.Data != nil && !missing[r.OID] && (err != nil || slices.ContainsFunc(refs, isMissing)) {
				referrers[r.OID] = true
			}
		}
		if slices.ContainsFunc(later, isMissing) {
			return true, nil
		}
	}
	return len(referrers) > 0 || slices.Contains(garbage, 0), nil
}
