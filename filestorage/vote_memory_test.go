package filestorage_test

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// voteStores votes a transaction on a new file, with one store for each oid.
func voteStores(t *testing.T, oids []storage.OID, data func(i int) []byte) (*filestorage.Storage, storage.Txn) {
	t.Helper()
	s, err := filestorage.Open(t.Context(), filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	txn, err := s.Begin(t.Context(), storage.Meta{})
	for i, oid := range oids {
		if err == nil {
			err = txn.Store(t.Context(), oid, 0, data(i))
		}
	}
	if err == nil {
		_, err = txn.Vote(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	return s, txn
}

func ascendingOIDs(n int) (oids []storage.OID) {
	for i := range n {
		oids = append(oids, storage.OID(2*i))
	}
	return oids
}

// It is not parallel, because it measures the heap of the process.
func TestAVotedTransactionKeepsLittleMemoryForEachRecord(t *testing.T) {
	const records = 100_000
	before, data := liveHeap(), []byte("data")
	_, txn := voteStores(t, ascendingOIDs(records), func(int) []byte { return data })
	if each := (liveHeap() - before) / records; each > 170 {
		t.Errorf("%d bytes for each record", each)
	}
	if err := txn.Abort(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func TestTheLastStoreOfAnObjectCountsInAnyOrderOfOIDs(t *testing.T) {
	t.Parallel()
	for _, ordered := range []int{3, 31, 32, 33, 100} {
		oids := append(ascendingOIDs(ordered), 2, 3, 0, 3, 1001, 1, 1001, 4)
		s, txn := voteStores(t, oids, func(i int) []byte { return fmt.Append(nil, i) })
		tid, err := txn.Finish(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		want := make(map[storage.OID]string)
		for i, oid := range oids {
			want[oid] = fmt.Sprint(i)
		}
		for txn, err := range s.Iterate(t.Context(), tid, tid) {
			if err != nil {
				t.Fatal(err)
			}
			for r, err := range txn.Records {
				if err != nil || string(r.Data) != want[r.OID] {
					t.Errorf("%d in order: object %v is %q, want %q: %v", ordered, r.OID, r.Data, want[r.OID], err)
				}
				delete(want, r.OID)
			}
		}
		if len(want) > 0 {
			t.Errorf("%d in order: missing %v", ordered, want)
		}
	}
}
