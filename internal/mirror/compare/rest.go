package compare

import (
	"hash/crc32"
	"iter"
	"maps"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/storage"
)

// RecordKey identifies a record within its transaction. Several undos write an oid repeatedly, and a pack keeps only the last.
type RecordKey struct {
	oid  storage.OID
	data uint32
}

// KeyOf returns the key of r.
func KeyOf(r storage.Record) RecordKey { return RecordKey{r.OID, crc32.ChecksumIEEE(r.Data)} }

// RestOfRecords yields the records of a transaction that are not in done. It lets a reader continue with another copy
// of the transaction. A position would not do, because equal logs may order their records differently.
//
// It ends with [loadhint.ErrPacked] if the last record that the reader has of an object is not its last one in this copy.
// That happens if an oid repeats, and only one of the copies has been packed.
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
		lastInCopy := maps.Clone(lastRead)
		for r, err := range records {
			if err != nil {
				yield(r, err)
				return
			}
			if _, inDone := lastRead[r.OID]; inDone {
				key := KeyOf(r)
				lastInCopy[r.OID] = key
				if skips[key] > 0 {
					skips[key]--
					continue
				}
				lastRead[r.OID] = key
			}
			if !yield(r, nil) {
				return
			}
		}
		if !maps.Equal(lastRead, lastInCopy) {
			yield(storage.Record{}, loadhint.ErrPacked)
		}
	}
}
