package storage_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func onEachBlobStorage(t *testing.T, test func(t *testing.T, s storage.Storage)) {
	onEachStorage(t, func(t *testing.T, s storage.Storage) {
		if without, ok := s.(bare); ok {
			s = without.Inner
		}
		test(t, s)
	})
}

func transact(t *testing.T, s storage.Storage, fn func(*storage.Tx) error) storage.TID {
	t.Helper()
	tid, err := storage.Transact(t.Context(), s, storage.Meta{}, fn)
	testutil.Must(t, err)
	return tid
}

func putBlob(tx *storage.Tx, oid storage.OID, blob string) error {
	return tx.PutBlob(oid, []byte("record"), strings.NewReader(blob), int64(len(blob)))
}

const noBlob = "(none)"

func wantBlobsIn(t *testing.T, tx *storage.Tx, want objects) {
	t.Helper()
	for oid, contents := range want {
		got := []byte(noBlob)
		if blob, err := tx.OpenBlob(oid); !is[*storage.NotFoundError](err) {
			testutil.Must(t, err)
			got, err = io.ReadAll(blob)
			testutil.Must(t, errors.Join(err, blob.Close()))
		}
		if string(got) != contents {
			t.Errorf("the blob of object %v is %q, want %q", oid, got, contents)
		}
	}
}

func wantBlobs(t *testing.T, s storage.Storage, want objects) {
	t.Helper()
	testutil.Must(t, storage.View(t.Context(), s, func(tx *storage.Tx) error { wantBlobsIn(t, tx, want); return nil }))
}

func TestTransactSeesAndCommitsItsBlobs(t *testing.T) {
	t.Parallel()
	onEachBlobStorage(t, func(t *testing.T, s storage.Storage) {
		data := []byte("new data")
		transact(t, s, func(tx *storage.Tx) error {
			return errors.Join(putBlob(tx, 1, "old"), putBlob(tx, 2, "old"), putBlob(tx, 3, "old"), putBlob(tx, 4, "old"), tx.Put(5, data))
		})
		want := objects{1: "old", 2: "new", 3: noBlob, 4: noBlob, 5: noBlob, 6: "", 7: noBlob, 8: "new", 9: noBlob}
		transact(t, s, func(tx *storage.Tx) error {
			testutil.Must(t, errors.Join(
				tx.Put(1, data),
				putBlob(tx, 2, "new"),
				tx.Delete(3),
				tx.Delete(4), tx.Put(4, data),
				tx.Put(5, data),
				putBlob(tx, 6, ""),
				putBlob(tx, 7, "new"), tx.Delete(7),
				putBlob(tx, 8, "new"), tx.Put(8, data)))
			wantBlobsIn(t, tx, want)
			return nil
		})
		wantBlobs(t, s, want)
		wantObjects(t, s, objects{1: "new data", 2: "record", 3: "", 4: "new data", 7: "", 8: "new data"})
	})
}

// More objects than a commit looks at together.
func TestPutKeepsTheBlobOfEachObject(t *testing.T) {
	t.Parallel()
	onEachBlobStorage(t, func(t *testing.T, s storage.Storage) {
		records, blobs := make(objects), make(objects)
		for oid := range storage.OID(70) {
			records[oid], blobs[oid] = storagetest.Pickled("any class"), noBlob
		}
		write(t, s, records)
		transact(t, s, func(tx *storage.Tx) (err error) {
			for oid := storage.OID(0); oid < 70; oid += 11 {
				blobs[oid] = fmt.Sprint(oid)
				err = errors.Join(err, tx.PutBlob(oid, []byte(records[oid]), strings.NewReader(blobs[oid]), int64(len(blobs[oid]))))
			}
			return err
		})
		write(t, s, records)
		wantBlobs(t, s, blobs)
	})
}

func TestRetriedTransactionStoresWholeAndCurrentBlobs(t *testing.T) {
	t.Parallel()
	onEachBlobStorage(t, func(t *testing.T, s storage.Storage) {
		transact(t, s, func(tx *storage.Tx) error { return putBlob(tx, 1, "old") })
		blob, runs := strings.NewReader("whole"), 0
		transact(t, s, func(tx *storage.Tx) error {
			if runs++; runs == 1 {
				transact(t, s, func(tx *storage.Tx) error { return putBlob(tx, 1, "current") })
				wantBlobsIn(t, tx, objects{1: "old"})
			}
			return errors.Join(tx.Put(1, []byte("new data")), tx.PutBlob(2, []byte("record"), blob, blob.Size()))
		})
		wantBlobs(t, s, objects{1: "current", 2: "whole"})
	})
}

func TestTruncatedBlobIsNotCommitted(t *testing.T) {
	t.Parallel()
	onEachBlobStorage(t, func(t *testing.T, s storage.Storage) {
		_, err := storage.Transact(t.Context(), s, storage.Meta{}, func(tx *storage.Tx) error {
			return tx.PutBlob(1, []byte("record"), strings.NewReader("short"), 6)
		})
		if !errors.Is(err, io.ErrUnexpectedEOF) {
			t.Errorf("Transact returned %v", err)
		}
		write(t, s, objects{2: "the storage still commits"})
		wantObjects(t, s, objects{1: ""})
	})
}

// unreadableBlobs is a storage whose blob directory fails.
type unreadableBlobs struct{ storage.Forwarder }

func (unreadableBlobs) OpenBlob(context.Context, storage.OID, storage.TID) (io.ReadCloser, error) {
	return nil, storagetest.ErrInjected
}

func TestBlobsOutOfReachFailTheTransaction(t *testing.T) {
	t.Parallel()
	db := memstorage.New("mem")
	record := []byte("\x80\x03cZODB.blob\nBlob\nq\x00.\x80\x03N.")
	transact(t, db, func(tx *storage.Tx) error { return tx.PutBlob(1, record, strings.NewReader("blob"), 4) })
	put := func(tx *storage.Tx) error { return tx.Put(1, record) }
	for name, fn := range map[string]func(*storage.Tx) error{
		"OpenBlob": func(tx *storage.Tx) error { tx.OpenBlob(1); return nil },
		"PutBlob":  func(tx *storage.Tx) error { putBlob(tx, 2, "blob"); return nil },
		"Put":      put,
	} {
		_, err := storage.Transact(t.Context(), bare{storage.Forwarder{Inner: db}}, storage.Meta{}, fn)
		if !errors.Is(err, errors.ErrUnsupported) || !strings.Contains(err.Error(), "no blob directory; set filestorage.Options.BlobDir") {
			t.Errorf("after %s on a storage without blobs, Transact returned %v", name, err)
		}
	}
	if _, err := storage.Transact(t.Context(), unreadableBlobs{storage.Forwarder{Inner: db}}, storage.Meta{}, put); !errors.Is(err, storagetest.ErrInjected) {
		t.Errorf("after Put with an unreadable blob, Transact returned %v", err)
	}
	wantBlobs(t, db, objects{1: "blob", 2: noBlob})
}

func TestPackNeverMakesABlobOfASnapshotLookMissing(t *testing.T) {
	t.Parallel()
	for name, s := range map[string]storage.Storage{"file": openFile(t), "mirror": openFileMirror(t), "memory": memstorage.New("mem")} {
		transact(t, s, func(tx *storage.Tx) error { return putBlob(tx, 1, "old") })
		runs := 0
		transact(t, s, func(tx *storage.Tx) error {
			if get(tx, 1); runs > 0 {
				return nil
			}
			runs++
			pack(t, s, transact(t, s, func(tx *storage.Tx) error { return putBlob(tx, 1, "new") }))
			_, err := tx.OpenBlob(1)
			if !is[*storage.ReadConflictError](err) {
				t.Errorf("%s: OpenBlob returned %v", name, err)
			}
			return err
		})
	}
}

func TestViewAtReadsAnEarlierState(t *testing.T) {
	t.Parallel()
	onEachBlobStorage(t, func(t *testing.T, s storage.Storage) {
		first := transact(t, s, func(tx *storage.Tx) error { return errors.Join(putBlob(tx, 1, "old"), tx.Put(2, []byte("old"))) })
		second := transact(t, s, func(tx *storage.Tx) error {
			return errors.Join(putBlob(tx, 1, "new"), tx.Delete(2), tx.Put(3, []byte("new")))
		})
		for _, c := range []struct {
			tid         storage.TID
			data, blobs objects
		}{
			{first - 1, objects{1: "", 2: ""}, objects{1: noBlob}},
			{first, objects{2: "old", 3: ""}, objects{1: "old"}},
			{second - 1, objects{2: "old", 3: ""}, objects{1: "old"}},
			{second, objects{2: "", 3: "new"}, objects{1: "new"}},
		} {
			testutil.Must(t, storage.ViewAt(t.Context(), s, c.tid, func(tx *storage.Tx) error {
				wantIn(t, tx, c.data)
				wantBlobsIn(t, tx, c.blobs)
				return nil
			}))
		}
	})
}

func TestViewAtRefusesTheFutureAndThePackedPast(t *testing.T) {
	t.Parallel()
	mirror := openFileMirror(t)
	file, memory := openFile(t), memstorage.New("mem")
	for _, c := range []struct{ db, s storage.Storage }{{file, file}, {memory, memory}, {mirror, mirror}, {mirror, openClient(t, mirror)}} {
		first, second, third := write(t, c.s, objects{1: "first"}), write(t, c.s, objects{1: "second"}), write(t, c.s, objects{1: "third"})
		pack(t, c.db, second)
		ran := func(*storage.Tx) error { return errors.New("the function ran") }
		if err := storage.ViewAt(t.Context(), c.s, third+1, ran); !is[*storage.InvalidError](err) {
			t.Errorf("%s: a view of the future returned %v", c.s.Name(), err)
		}
		if err := storage.ViewAt(t.Context(), c.s, first, ran); !is[*storage.ReadConflictError](err) {
			t.Errorf("%s: a view of the packed past returned %v", c.s.Name(), err)
		}
		testutil.Must(t,
			storage.ViewAt(t.Context(), c.s, second, func(tx *storage.Tx) error { wantIn(t, tx, objects{1: "second"}); return nil }))
	}
}
