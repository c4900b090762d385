package filestorage_test

import (
	"math/rand/v2"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

func TestLargeVoteReadsItsSerialsInFileOrder(t *testing.T) {
	t.Parallel()
	for _, n := range []int{1000, 8000} {
		l := newRawLog(n, 100, newObjects, risingTIDs)
		s, f := openCounted(t, l.save(t))
		const stale, deleted = 5, 7
		gone := commit(t, s, storage.Meta{}, func(txn storage.Txn) error { return txn.Delete(t.Context(), deleted, l.tids[deleted]) })
		vote := func(last func(storage.Txn) error) error {
			txn, err := s.Begin(t.Context(), storage.Meta{})
			for _, i := range rand.New(rand.NewPCG(1, 2)).Perm(n) {
				if err == nil && i != stale && i != deleted {
					err = txn.Store(t.Context(), storage.OID(i), l.tids[i], []byte("new"))
				}
			}
			if err == nil {
				err = last(txn)
			}
			if err != nil {
				t.Fatal(err)
			}
			defer txn.Abort(t.Context())
			_, err = txn.Vote(t.Context())
			return err
		}
		before := f.n.Load()
		if err := vote(func(storage.Txn) error { return nil }); err != nil {
			t.Fatal(err)
		}
		if got := f.n.Load() - before; got > int64(len(l.data))*3/2 {
			t.Errorf("the vote read %d bytes of a file of %d", got, len(l.data))
		}
		wantErr[*storage.ConflictError](t, vote(func(txn storage.Txn) error { return txn.Store(t.Context(), stale, l.tids[stale-1], []byte("new")) }))
		wantErr[*storage.NotFoundError](t, vote(func(txn storage.Txn) error { return txn.CheckCurrent(t.Context(), deleted, gone) }))
	}
}
