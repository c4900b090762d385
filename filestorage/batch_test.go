package filestorage_test

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storage"
)

// logToCopy returns n transactions that intactTIDs accepts, unless vary changes their records. The first
// third is packed, some have too much metadata for a checksum, and some store an object twice.
func logToCopy(random *rand.Rand, n int, vary func(i int, rec *storage.Record)) (log []*storage.Transaction, tids []storage.TID) {
	for i := range n {
		meta := storage.Meta{TID: risingTIDs(i)}
		if i < n/3 {
			meta.Status = storage.StatusPacked
		}
		if i%17 == 16 {
			meta.User = bytes.Repeat([]byte("u"), 9000)
		}
		records := make([]storage.Record, 1+random.IntN(5))
		for j := range records {
			records[j] = storage.Record{OID: storage.OID(100 * random.IntN(20)), TID: meta.TID, Data: bytes.Repeat([]byte("a"), 1+random.IntN(500))}
			if vary != nil {
				vary(i, &records[j])
			}
		}
		log, tids = append(log, &storage.Transaction{Meta: meta, Records: func(yield func(storage.Record, error) bool) {
			for j := 0; j < len(records) && yield(records[j], nil); j++ {
			}
		}}), append(tids, meta.TID)
	}
	return log, tids
}

// appendAfter appends the transactions of log that follow last.
func appendAfter(t *testing.T, w *logcopy.Writer, log []*storage.Transaction, last storage.TID) (err error) {
	for _, txn := range log {
		if txn.TID > last && err == nil {
			_, err = w.Append(t.Context(), txn, last)
			last = txn.TID
		}
	}
	return err
}

func mustCopy(t *testing.T, w *logcopy.Writer, log []*storage.Transaction, last storage.TID) {
	t.Helper()
	if err := errors.Join(appendAfter(t, w, log, last), w.Wait(t.Context())); err != nil {
		t.Fatal(err)
	}
}

// emptyTarget opens a storage that syncs only when it is flushed. inner is the field of f for the real file.
func emptyTarget(t *testing.T, f filestorage.File, inner *filestorage.File) (*filestorage.Storage, string) {
	s, path, _ := unflushedCopy(t, 0, nil, func(file filestorage.File) filestorage.File {
		*inner = file
		return f
	})
	filestorage.SetSettleAfter(s, filestorage.MaxDeferred)
	return s, path
}

func TestBatchesWriteTheSameFileWithFewRequests(t *testing.T) {
	t.Parallel()
	log, _ := logToCopy(rand.New(rand.NewPCG(seeded.Seed(t), 0)), 600, func(i int, rec *storage.Record) {
		switch i {
		case 300:
			rec.OID, rec.Data = 1, []byte("undone to")
		case 301:
			rec.OID, rec.Data = 1, nil
		case 302:
			rec.OID, rec.Data, rec.DataTID = 1, []byte("undone to"), risingTIDs(300)
		case 400:
			rec.OID, rec.Data = 2, make([]byte, 600<<10)
		}
	})
	synctest.Test(t, func(t *testing.T) {
		var singly, together countedWrites
		a, pathA := emptyTarget(t, &singly, &singly.File)
		b, pathB := emptyTarget(t, &together, &together.File)
		mustCopy(t, logcopy.NewWriter(a, true), log, 0)
		w := logcopy.NewBatchWriter(b)
		mustCopy(t, w, log[:450], 0)
		w.Serial = true
		mustCopy(t, w, log, log[449].TID)
		if together.calls > singly.calls/20 {
			t.Errorf("%d writes, and %d without batches", together.calls, singly.calls)
		}
		if oids, err := b.NewOIDs(t.Context(), 1); err != nil || oids[0] != 1901 {
			t.Errorf("the next oid is %v: %v", oids, err)
		}
		if err := errors.Join(a.Close(), b.Close()); err != nil {
			t.Fatal(err)
		}
		for _, suffix := range []string{"", ".index"} {
			if !bytes.Equal(read(t, pathA+suffix), read(t, pathB+suffix)) {
				t.Errorf("Data.fs%s differs", suffix)
			}
		}
	})
}

func TestBatchNeitherWaitsForASlowSourceNorFollowsAnotherWriter(t *testing.T) {
	t.Parallel()
	log, tids := logToCopy(rand.New(rand.NewPCG(1, 0)), 9, nil)
	synctest.Test(t, func(t *testing.T) {
		var f countedWrites
		s, path := emptyTarget(t, &f, &f.File)
		w, applied := logcopy.NewBatchWriter(s), make(chan int64, len(log))
		w.Applied = func(weight int64) { applied <- weight }
		err := appendAfter(t, w, log[:4], 0)
		if <-time.After(20 * time.Millisecond); err != nil || len(applied) != 4 {
			t.Errorf("%d of 4 transactions are applied: %v", len(applied), err)
		}
		mustCopy(t, logcopy.NewWriter(s, true), log[:5], tids[3])
		err = errors.Join(appendAfter(t, w, log[5:], tids[3]), w.Wait(t.Context()))
		if err == nil || !strings.Contains(err.Error(), "another process") || len(applied) != 4 {
			t.Errorf("%d transactions are applied: %v", len(applied), err)
		}
		flushAndWant(t, s, path, tids[:5])
	})
}

func TestCopyResumesAfterABatchHasFilledTheDisk(t *testing.T) {
	t.Parallel()
	log, tids := logToCopy(rand.New(rand.NewPCG(1, 0)), 600, nil)
	f := &filestorage.FailingFile{At: 1 << 60, Err: syscall.ENOSPC, Once: true, Short: true}
	s, path := emptyTarget(t, f, &f.File)
	w := logcopy.NewBatchWriter(s)
	mustCopy(t, w, log[:10], 0)
	f.FailNext()
	if err := errors.Join(appendAfter(t, w, log, tids[9]), w.Wait(t.Context())); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("got %v, want a full disk", err)
	}
	flushAndWant(t, s, path, tids[:10])
	mustCopy(t, logcopy.NewBatchWriter(s), log, tids[9])
	flushAndWant(t, s, path, tids)
}

// The verification of a backup restores into such a file.
func TestBatchesWithoutSyncWriteTheSameFile(t *testing.T) {
	t.Parallel()
	log, _ := logToCopy(rand.New(rand.NewPCG(seeded.Seed(t), 0)), 300, nil)
	var files [2][]byte
	for i, newWriter := range []func(storage.Storage) *logcopy.Writer{
		func(s storage.Storage) *logcopy.Writer { return logcopy.NewWriter(s, true) },
		logcopy.NewBatchWriter,
	} {
		path := t.TempDir() + "/Data.fs"
		s, err := filestorage.Open(t.Context(), path, filestorage.Options{Durability: filestorage.NoSync})
		succeed(t, err)
		if !stageCopy(t, s, storage.Meta{TID: 1, Deferred: true}, storage.Record{OID: 1}).(logcopy.BatchTxn).Batchable() {
			t.Error("a plain copy is not batchable")
		}
		mustCopy(t, newWriter(s), log, 0)
		succeed(t, s.Close())
		files[i] = read(t, path)
	}
	if !bytes.Equal(files[0], files[1]) {
		t.Error("the files differ")
	}
}
