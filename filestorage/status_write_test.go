package filestorage_test

import (
	"bytes"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// unflushedCopy opens a storage on a wrapped file, and copies transactions of the given sizes to it. They
// have no status yet, and intactTIDs accepts their data.
func unflushedCopy(t *testing.T, status storage.TxnStatus, sizes []int, wrap func(filestorage.File) filestorage.File) (s *filestorage.Storage, path string, tids []storage.TID) {
	t.Helper()
	path = filepath.Join(testutil.MemoryDir(t), "Data.fs")
	s, err := filestorage.OpenWith(t.Context(), path, filestorage.Options{}, wrap)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() }) // it may have failed
	filestorage.SetSettleAfter(s, len(sizes)+1)
	for i, size := range sizes {
		tid := risingTIDs(i)
		commit(t, s, storage.Meta{TID: tid, Status: status, Deferred: true}, func(txn storage.Txn) error {
			return txn.Restore(t.Context(), storage.Record{OID: storage.OID(100 * i), TID: tid, Data: bytes.Repeat([]byte("a"), size)})
		})
		tids = append(tids, tid)
	}
	return s, path, tids
}

func flushAndWant(t *testing.T, s *filestorage.Storage, path string, want []storage.TID) {
	t.Helper()
	if err := s.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	write(t, path+".copy", read(t, path))
	if got, err := intactTIDs(path + ".copy"); err != nil || !slices.Equal(got, want) {
		t.Errorf("the file has %d of %d transactions: %v", len(got), len(want), err)
	}
}

type countedWrites struct {
	filestorage.File
	calls, bytes int
}

func (f *countedWrites) WriteAt(b []byte, off int64) (int, error) {
	f.calls, f.bytes = f.calls+1, f.bytes+len(b)
	return f.File.WriteAt(b, off)
}

func TestStatusesOfACopyTakeFewRequestsAndSkipLargeTransactions(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ transactions, size, calls, bytes int }{
		{50, 5000, 1, 300_000}, {500, 5000, 3, 3_000_000}, {20, 100_000, 20, 20},
	} {
		f := &countedWrites{}
		s, path, tids := unflushedCopy(t, storage.StatusPacked, slices.Repeat([]int{c.size}, c.transactions), func(file filestorage.File) filestorage.File {
			f.File = file
			return f
		})
		f.calls, f.bytes = 0, 0
		if flushAndWant(t, s, path, tids); f.calls > c.calls || f.bytes > c.bytes {
			t.Errorf("%+v: %d writes of %d bytes", c, f.calls, f.bytes)
		}
	}
}

func TestCopyIsFinishedWithoutSpaceToRewriteIt(t *testing.T) {
	t.Parallel()
	f := &filestorage.FailingFile{At: 1 << 60, Err: syscall.ENOSPC, Once: true, Short: true}
	s, path, tids := unflushedCopy(t, storage.StatusPacked, slices.Repeat([]int{500}, 30), func(file filestorage.File) filestorage.File {
		f.File = file
		return f
	})
	f.FailNext()
	f.At++ // the fsync of the data comes first
	if flushAndWant(t, s, path, tids); !f.Fired() {
		t.Error("no write has failed")
	}
}
