package compare

import (
	"iter"

	"github.com/zeoraid/raidstorage/storage"
)

// RestOfRecords yields the records of a transaction, except one for each oid in done. It lets a reader continue with
// another copy of the transaction. A position would not do, because equal logs may order their records differently.
func RestOfRecords(records iter.Seq2[storage.Record, error], done []storage.OID) iter.Seq2[storage.Record, error] {
	if len(done) == 0 {
		return records
	}
	return func(yield func(storage.Record, error) bool) {
		skips := make(map[storage.OID]int, len(done))
		for _, oid := range done {
			skips[oid]++
		}
		for r, err := range records {
			if err == nil && skips[r.OID] > 0 {
				skips[r.OID]--
			} else if !yield(r, err) {
				return
			}
		}
	}
}
