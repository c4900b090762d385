//go:build long

package filestorage_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// randomHistory commits the same transactions to all storages, and returns the tids.
func randomHistory(t *testing.T, r *rand.Rand, all []estimated) (tids []storage.TID) {
	t.Helper()
	try := func(s estimated, tid storage.TID, stage func(storage.Txn) error) bool {
		txn, err := s.Begin(t.Context(), storage.Meta{TID: tid, Description: []byte(strings.Repeat("d", int(tid%9)))})
		if err != nil {
			t.Fatal(err)
		}
		defer txn.Abort(t.Context())
		if err = stage(txn); err == nil {
			if _, err = txn.Vote(t.Context()); err == nil {
				_, err = txn.Finish(t.Context())
			}
		}
		return err == nil
	}
	tid := storage.TID(1 << 40)
	for range 12 + r.IntN(25) {
		tid++
		undone := storage.TID(0)
		if len(tids) > 1 && r.IntN(3) == 0 {
			undone = tids[max(1, len(tids)-1-r.IntN(3))]
		}
		removed := storage.OID(0)
		if r.IntN(6) == 0 {
			removed = storage.OID(1 + r.IntN(6))
		}
		objects := map[storage.OID]string{}
		for range 1 + r.IntN(3) {
			oid := storage.OID(r.IntN(7))
			if len(tids) == 0 {
				oid = 0
			}
			var refs []storage.OID
			for range r.IntN(3) {
				refs = append(refs, storage.OID(1+r.IntN(6)))
			}
			objects[oid] = storagetest.Pickled(strings.Repeat("x", r.IntN(300))+fmt.Sprint(tid), refs...)
		}
		done := 0
		for _, s := range all {
			if try(s, tid, func(txn storage.Txn) (err error) {
				switch {
				case undone != 0:
					return storage.Undo(t.Context(), txn, undone)
				case removed != 0:
					return txn.Delete(t.Context(), removed, serialOf(t, s, removed))
				}
				for oid, data := range objects {
					if err == nil {
						err = txn.Store(t.Context(), oid, serialOf(t, s, oid), []byte(data))
					}
				}
				return err
			}) {
				done++
			}
		}
		if done == len(all) {
			tids = append(tids, tid)
		} else if done > 0 {
			t.Fatal("the storages do not agree")
		}
	}
	return tids
}

// The estimate matches the next pack exactly, in records and bytes.
func TestEstimateMatchesTheNextPack(t *testing.T) {
	t.Parallel()
	var objects, revisions, grown int64
	for seed := range uint64(60) {
		r := rand.New(rand.NewPCG(seed, 1))
		mem, file := memstorage.New("memory"), temp(t)
		both := []estimated{mem, file}
		tids := randomHistory(t, r, both)
		for round := range 2 {
			opts := storage.PackOptions{Through: tids[r.IntN(len(tids))], GC: r.IntN(3) > 0}
			decided := r.IntN(2) == 0
			for _, s := range both {
				o := opts
				if decided && opts.GC {
					o.Decided = true
					var err error
					if o.Garbage, err = s.FindGarbage(t.Context(), o.Through, func(context.Context) error { return nil }); err != nil {
						t.Fatal(err)
					}
				}
				before := measure(t, s, o.Through)
				e, err := s.EstimatePack(t.Context(), o)
				if err != nil {
					t.Fatal(err)
				}
				if again := measure(t, s, o.Through); !cmp.Equal(before, again, cmp.AllowUnexported(measured{})) {
					t.Fatalf("seed %d: the estimate changed the storage", seed)
				}
				if err := s.Pack(t.Context(), o); err != nil {
					t.Fatal(err)
				}
				after := measure(t, s, o.Through)
				var gone int64
				for oid, data := range before.early {
					if _, left := after.early[oid]; data && !left {
						gone++
					}
				}
				if e.Objects != gone || e.Objects+e.Revisions != before.records-after.records || e.Bytes != before.size-after.size {
					t.Fatalf("seed %d, round %d, %T, %+v: %d, %d, %d: the estimate is so, but %d objects, %d records and %d bytes have gone",
						seed, round, s, o, e.Objects, e.Objects+e.Revisions, e.Bytes, gone, before.records-after.records, before.size-after.size)
				}
				if data := e.ObjectBytes + e.RevisionBytes; e.Bytes < 0 {
					grown++
				} else if data < 0 || e.Objects+e.Revisions == 0 && data != 0 {
					t.Fatalf("seed %d: %+v", seed, e)
				}
				var sum storage.PackClass
				for _, c := range e.Classes {
					sum.Objects, sum.Revisions, sum.Bytes = sum.Objects+c.Objects, sum.Revisions+c.Revisions, sum.Bytes+c.Bytes
				}
				if sum.Objects != e.Objects || sum.Revisions != e.Revisions || sum.Bytes != e.ObjectBytes+e.RevisionBytes {
					t.Fatalf("seed %d: the classes add up to %+v, not to %+v", seed, sum, e)
				}
				objects, revisions = objects+e.Objects, revisions+e.Revisions
			}
		}
		mem.Close()
	}
	t.Logf("%d objects, %d revisions, %d times larger", objects, revisions, grown)
	if objects == 0 || revisions == 0 {
		t.Error("the histories had nothing to drop")
	}
}
