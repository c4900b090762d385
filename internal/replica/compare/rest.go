package compare

import (
	"hash/crc32"
	"iter"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/storage"
)

// RecordKey identifies a record within its transaction. For several undos, Python writes an oid repeatedly.
// Our storages write only its last record, and a pack removes the others.
type RecordKey struct {
	oid  storage.OID
	data uint32
}

// KeyOf returns the key of r.
func KeyOf(r storage.Record) RecordKey { return RecordKey{r.OID, crc32.ChecksumIEEE(r.Data)} }

// RestOfRecords yields the records of a transaction that are not in done. It lets a reader continue with another copy
// of the transaction. A position would not do, because equal logs may order their records differently.
//
// The last record of an oid is the object's state, so it is yielded again if the reader has since received another record of that oid.
func RestOfRecords(records iter.Seq2[storage.Record, error], done []RecordKey) iter.Seq2[storage.Record, error] {
	if len(done) == 0 {
		return records
	}
	return func(yield func(storage.Record, error) bool) {
		skips := make(map[RecordKey]int, len(done))
		lastRead := make(map[storage.OID]RecordKey, len(done)) // only for the oids in done
		for _, key := range done {
			skips[key]++
			lastRead[key.oid] = key
		}
		owed := make(map[storage.OID]storage.Record) // skipped records to repeat, unless a later one of their oid follows
		for r, err := range records {
			if err != nil {
				yield(r, err)
				return
			}
			if last, inDone := lastRead[r.OID]; inDone {
				key := KeyOf(r)
				delete(owed, r.OID)
				if skips[key] > 0 {
					skips[key]--
					if key != last {
						owed[r.OID] = r
					}
					continue
				}
				lastRead[r.OID] = key
			}
			if !yield(r, nil) {
				return
			}
		}
		for _, oid := range slices.Sorted(maps.Keys(owed)) {
			if !yield(owed[oid], nil) {
				return
			}
		}
	}
}
