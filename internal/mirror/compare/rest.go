package compare

import (
	"hash/crc32"
	"iter"

	"github.com/zeoraid/raidstorage/storage"
)

// RecordKey identifies a record within its transaction. Several undos write an oid repeatedly, and a pack keeps only the last.
type RecordKey struct {
	oid  storage.OID
	data uint32
}

// KeyOf returns the key of r.
func KeyOf(r storage.Record) RecordKey { return RecordKey{r.OID, crc32.ChecksumIEEE(r.Data)} }

// RestOfRecords yields the records of a transaction, except one for each key in done. It lets a reader continue with
// another copy of the transaction. A position would not do, because equal logs may order their records differently.
func RestOfRecords(records iter.Seq2[storage.Record, error], done []RecordKey) iter.Seq2[storage.Record, error] {
	if len(done) == 0 {
		return records
	}
	return func(yield func(storage.Record, error) bool) {
		skips := make(map[RecordKey]int, len(done))
		for _, key := range done {
			skips[key]++
		}
		resumed := make(map[storage.OID]bool) // the later records of such an oid must follow, because the last one counts
		for r, err := range records {
			if key := KeyOf(r); err == nil && skips[key] > 0 && !resumed[r.OID] {
				skips[key]--
				continue
			}
			resumed[r.OID] = true
			if !yield(r, err) {
				return
			}
		}
	}
}
