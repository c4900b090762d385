//go:build long

package filestorage_test

import (
	"crypto/sha256"
	"errors"
	"io"
	"math/rand/v2"
	"runtime"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// bytesOf returns n pseudo-random bytes.
func bytesOf(n int64) io.Reader { return io.LimitReader(rand.NewChaCha8([32]byte{1}), n) }

// Every way of storing or reading a blob streams it through a small buffer. The test is not
// parallel, because it measures the memory of the process.
func TestALargeBlobIsNeverInMemory(t *testing.T) {
	const size, checkedChunks = 50 << 20, 7 << 20 // each of the three copies and four reads checks a whole chunk before it passes it on
	const allowed = 2<<20 + checkedChunks
	s, _ := tempBlobs(t, filestorage.Options{Durability: filestorage.NoSync})
	other, _ := tempBlobs(t, filestorage.Options{Durability: filestorage.NoSync})
	want := sha256.New()
	if _, err := io.Copy(want, bytesOf(size)); err != nil {
		t.Fatal(err)
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	tid := commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, 1, 0, []byte(blobRecord), bytesOf(size))
	})
	undone := undoTxn(t, s, putBlob(t, s, 1, "small"))
	for txn, err := range s.Iterate(t.Context(), 0, storage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		commit(t, other, txn.Meta, func(to storage.Txn) error {
			for rec, err := range txn.Records {
				if err := errors.Join(err, to.Restore(t.Context(), rec)); err != nil {
					return err
				}
			}
			return nil
		})
	}
	for _, read := range []struct {
		s   *filestorage.Storage
		tid storage.TID
	}{{s, tid}, {other, tid}, {s, undone}, {other, undone}} {
		blob, err := read.s.OpenBlob(t.Context(), 1, read.tid)
		if err != nil {
			t.Fatal(err)
		}
		got := sha256.New()
		n, err := io.Copy(got, blob)
		if err := errors.Join(err, blob.Close()); err != nil || n != size || string(got.Sum(nil)) != string(want.Sum(nil)) {
			t.Errorf("%d bytes, %v", n, err)
		}
	}
	runtime.ReadMemStats(&after)
	if used := after.TotalAlloc - before.TotalAlloc; used > allowed {
		t.Errorf("%d bytes of memory were used for blobs of %d bytes", used, size)
	}
}
