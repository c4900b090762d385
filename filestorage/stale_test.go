package filestorage_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// storeInOrder commits a transaction for each list of oids.
func storeInOrder(t *testing.T, s *filestorage.Storage, txns [][]storage.OID) {
	for i, oids := range txns {
		commit(t, s, storage.Meta{TID: storage.TID(1000 + i)}, func(txn storage.Txn) (err error) {
			for _, oid := range oids {
				rev, _ := s.LoadBefore(t.Context(), oid, storage.MaxTID)
				err = errors.Join(err, txn.Store(t.Context(), oid, rev.Serial, []byte(storagetest.Pickled(fmt.Sprintf("value %d;", i)))))
			}
			return err
		})
	}
}

// sortedByATool returns a storage with sorted records and their pointers, and the checksums of the given order.
func sortedByATool(t *testing.T, txns [][]storage.OID) *filestorage.Storage {
	original, s := unindexed(t), unindexed(t)
	storeInOrder(t, original, txns)
	var sorted [][]storage.OID
	for _, oids := range txns {
		sorted = append(sorted, slices.Sorted(slices.Values(oids)))
	}
	storeInOrder(t, s, sorted)
	headers, b := read(t, original.Name()), read(t, s.Name())
	for pos := 4; pos < len(b); pos += int(binary.BigEndian.Uint64(b[pos+8:])) + 8 {
		copy(b[pos:], headers[pos:pos+23+int(binary.BigEndian.Uint16(b[pos+21:]))])
	}
	write(t, s.Name(), b)
	return s
}

func TestStaleChecksumsAreDistinguishedFromDamage(t *testing.T) {
	t.Parallel()
	type log = [][]storage.OID
	large := []storage.OID{0, 9, 8, 7, 6, 5, 4, 3, 2, 1}
	for name, c := range map[string]struct {
		txns    log
		damaged []int
		with    string
	}{
		"one small transaction":      {txns: log{{0}, {2, 1}, {3}}},
		"moved pointers":             {txns: log{{0, 2, 1}, {1}, {3}, {2, 0}}},
		"large transactions":         {txns: log{large, {1}, large, {2}}},
		"damage among them":          {log{{0, 2, 1}, {3}, {1}, {5, 4}, {2}}, []int{1, 3}, "wrong"},
		"flipped bit after them":     {log{{0, 2, 1}, {1}, {0}}, []int{2}, "Value"},
		"damage all over sorted log": {log{{0, 1}, {0, 2}, {0, 3}, {0, 4}, {0, 5}}, []int{0, 1, 2, 3, 4}, "wrong"},
		"damage in a large one":      {log{{0}, slices.Sorted(slices.Values(large)), {1}}, []int{1}, "VAlue"},
	} {
		t.Run(name, func(t *testing.T) {
			s := sortedByATool(t, c.txns)
			for _, i := range c.damaged {
				write(t, s.Name(), bytes.Replace(read(t, s.Name()), fmt.Appendf(nil, "value %d;", i), fmt.Appendf(nil, "%s %d;", c.with, i), 1))
			}
			wantDamage := func() {
				t.Helper()
				for txn, err := range s.Iterate(t.Context(), 0, storage.MaxTID) {
					if err != nil {
						t.Fatal(err)
					}
					proof, err := s.Prove(t.Context(), txn.TID, nil)
					want := slices.Contains(c.damaged, int(txn.TID-1000))
					if compare.IsDamaged(txn) != want || (proof == storage.ProofWrong) != want || err != nil {
						t.Errorf("transaction %d: marked: %v, proof %v (%v)", txn.TID-1000, compare.IsDamaged(txn), proof, err)
					}
				}
			}
			wantDamage()
			if err := s.Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID}); err != nil {
				t.Fatal(err)
			}
			wantDamage()
		})
	}
}

func TestMendRecordWithoutDataIsRefused(t *testing.T) {
	t.Parallel()
	s := unindexed(t)
	_, err := s.MendRecord(t.Context(), 0, put(t, s, 0, storagetest.Pickled("root")), nil, nil)
	wantErr[*storage.InvalidError](t, err)
}
