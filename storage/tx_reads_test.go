package storage_test

import (
	"context"
	"errors"
	"iter"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// counted counts the reads of a storage.
type counted struct {
	storage.Forwarder
	loads, iterations int
}

func (c *counted) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	c.loads++
	return c.Inner.LoadBefore(ctx, oid, before)
}

func (c *counted) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	c.iterations++
	return c.Inner.Iterate(ctx, from, through)
}

func TestViewReadsTheLogOnlyAfterAPack(t *testing.T) {
	t.Parallel()
	for name, db := range map[string]storage.Storage{"file": openFile(t), "mirror": openFileMirror(t), "memory": memstorage.New("mem")} {
		s := &counted{Forwarder: storage.Forwarder{Inner: db}}
		write(t, db, objects{1: "older"})
		write(t, db, objects{1: "old", 2: "old"})
		var iterations []int
		err := storage.View(t.Context(), s, func(tx *storage.Tx) error {
			later := write(t, db, objects{1: "new", 2: "", 3: "new"})
			for range 2 {
				wantIn(t, tx, objects{1: "old", 2: "old", 3: ""})
				iterations = append(iterations, s.iterations)
				pack(t, db, tx.TID()) // leaves the snapshot intact
			}
			pack(t, db, later)
			_, err := tx.Get(1)
			return err
		})
		if !is[*storage.ReadConflictError](err) || !slices.Equal(iterations, []int{0, 1}) {
			t.Errorf("%s: View returned %v, and had read the log %v times", name, err, iterations)
		}
	}
}

func putRange(tx *storage.Tx, from, to storage.OID) (err error) {
	for oid := from; oid < to; oid++ {
		err = errors.Join(err, tx.Put(oid, []byte("bulk")))
	}
	return err
}

func TestBulkLoadDoesNotLoadEachObject(t *testing.T) {
	t.Parallel()
	s := &counted{Forwarder: storage.Forwarder{Inner: memstorage.New("mem")}}
	if transact(t, s, func(tx *storage.Tx) error { return putRange(tx, 0, 1000) }); s.loads > 100 {
		t.Errorf("there were %d loads", s.loads)
	}
	wantObjects(t, s, objects{0: "bulk", 999: "bulk"})
}

func TestBulkLoadTreatsExistingObjectsLikeAnyPut(t *testing.T) {
	t.Parallel()
	onEachBlobStorage(t, func(t *testing.T, s storage.Storage) {
		transact(t, s, func(tx *storage.Tx) error {
			return errors.Join(putBlob(tx, 90, "kept"), putBlob(tx, 91, "read"), putBlob(tx, 92, "deleted"), putRange(tx, 93, 95))
		})
		write(t, s, objects{93: ""})
		runs := 0
		transact(t, s, func(tx *storage.Tx) error {
			runs++
			testutil.Must(t, errors.Join(putRange(tx, 0, 100), tx.Delete(92), tx.Delete(99)))
			wantBlobsIn(t, tx, objects{91: "read"})
			return nil
		})
		if runs > 2 { // the second is for the deleted object
			t.Errorf("the function ran %d times", runs)
		}
		wantObjects(t, s, objects{0: "bulk", 90: "bulk", 91: "bulk", 92: "", 93: "bulk", 94: "bulk", 98: "bulk", 99: ""})
		wantBlobs(t, s, objects{90: "kept", 91: "read"})
	})
}

func TestBulkLoadRunsAgainIfWhatItReadHasChanged(t *testing.T) {
	t.Parallel()
	s := openFile(t)
	write(t, s, objects{90: "exists", 200: "old"})
	runs := 0
	transact(t, s, func(tx *storage.Tx) error {
		seen := get(tx, 200)
		if runs++; runs == 1 {
			write(t, s, objects{200: "new"})
		}
		return errors.Join(putRange(tx, 0, 100), tx.Put(201, []byte("saw "+seen)))
	})
	wantObjects(t, s, objects{90: "bulk", 201: "saw new"})
}

// headersOnly refuses the iterations for which a file would read whole transactions.
type headersOnly struct{ storage.Forwarder }

func (h headersOnly) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	if loadhint.ReadsHeadersOnly(ctx) {
		return h.Inner.Iterate(ctx, from, through)
	}
	return func(yield func(*storage.Transaction, error) bool) {
		yield(nil, errors.New("the records were read too"))
	}
}

func TestViewOfAClientMakesTheServerReadOnlyHeaders(t *testing.T) {
	t.Parallel()
	s := openClientWithCache(t, headersOnly{storage.Forwarder{Inner: memstorage.New("mem")}}, 0)
	write(t, s, objects{1: "old"})
	testutil.Must(t, storage.View(t.Context(), s, func(tx *storage.Tx) error {
		write(t, s, objects{1: "new"})
		wantIn(t, tx, objects{1: "old"})
		return nil
	}))
}
