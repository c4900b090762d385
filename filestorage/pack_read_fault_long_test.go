//go:build long

package filestorage_test

import (
	"bytes"
	"errors"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// oneFailedRead fails the read that counts left down to 0.
type oneFailedRead struct {
	filestorage.File
	left atomic.Int64
}

func (f *oneFailedRead) ReadAt(b []byte, off int64) (int, error) {
	if f.left.Add(-1) == 0 {
		clear(b)
		return 0, errors.New("the file server is not responding")
	}
	return f.File.ReadAt(b, off)
}

func openWithFailedRead(t *testing.T, path, blobDir string) (*filestorage.Storage, *oneFailedRead) {
	t.Helper()
	f, opts := new(oneFailedRead), filestorage.Options{BlobDir: blobDir, Durability: filestorage.NoSync, PackDropOld: true}
	s, err := filestorage.OpenWith(t.Context(), path, opts, func(file filestorage.File) filestorage.File {
		f.File = file
		return f
	})
	wantPackStep(t, err)
	return s, f
}

func TestFailedReadDuringAPackLosesNothing(t *testing.T) {
	t.Parallel()
	original := temp(t)
	through := packable(t, original)
	put(t, original, 2, storagetest.Pickled("links garbage again", 3))
	putFillers(t, original, 5)
	put(t, original, 1, storagetest.Pickled("last"))
	failEachReadOfAPack(t, read(t, original.Name()), through)
}

func TestFailedReadDuringAPackHidesNoDamage(t *testing.T) {
	t.Parallel()
	original, _ := folderSite(t)
	putFillers(t, original, 5)
	put(t, original, 0, storagetest.Pickled("root", 2, 3, 100, 101, 102, 103, 104))
	content := read(t, original.Name())
	content[bytes.LastIndex(content, []byte("xxxx"))] ^= 1
	for _, through := range []storage.TID{serialOf(t, original, 3), storage.MaxTID} {
		failEachReadOfAPack(t, content, through)
	}
}

// failEachReadOfAPack checks that a pack either fails and changes nothing, or writes the same file as without the fault.
func failEachReadOfAPack(t *testing.T, unpacked []byte, through storage.TID) {
	for _, gc := range []bool{false, true} {
		var packed []byte
		for n, fired := int64(0), true; fired; n++ { // the first round has no fault
			s, f := openWithFailedRead(t, fileWith(t, unpacked), "")
			f.left.Store(n)
			err := s.Pack(t.Context(), storage.PackOptions{Through: through, GC: gc})
			fired = f.left.Swap(0) <= 0
			got, want := read(t, s.Name()), unpacked
			if n == 0 && err == nil {
				packed = got
			}
			if err == nil {
				want = packed
			}
			if !bytes.Equal(got, want) {
				t.Errorf("gc %v, read %d: the pack returned %v, and left %d bytes; want %d", gc, n, err, len(got), len(want))
			}
			wantPackStep(t, s.Close())
		}
	}
}

func TestFailedReadDuringAResumedSweepRemovesNoBlobInUse(t *testing.T) {
	t.Parallel()
	for n, fired := int64(1), true; fired; n++ {
		path := filepath.Join(t.TempDir(), "Data.fs")
		s := openBlobs(t, path, filestorage.Options{Durability: filestorage.NoSync})
		rewriteBlobs(t, s)
		put(t, s, 0, storagetest.Pickled("root", 1, 2, 3, 4, 5))
		interruptPack(t, s, commit(t, s, storage.Meta{}, func(txn storage.Txn) error { // the blob's record takes another read
			filler := append([]byte(storagetest.Pickled("filler")), make([]byte, 300_000)...)
			return errors.Join(txn.Store(t.Context(), 4, 0, filler),
				storage.StoreBlob(t.Context(), txn, 5, 0, []byte(blobRecord), strings.NewReader("new")))
		}))
		rename(t, path+".unswept", path+".later") // or Open would start the sweep
		s, f := openWithFailedRead(t, path, path+".blobs")
		rename(t, path+".later", path+".unswept")
		f.left.Store(n)
		_ = s.Pack(t.Context(), storage.PackOptions{Through: 1}) // it may report the fault
		fired = f.left.Swap(0) <= 0
		for _, oid := range []storage.OID{1, 2, 3, 5} {
			wantBlob(t, s, oid, serialOf(t, s, oid), "new")
		}
		wantPackStep(t, s.Close())
	}
}
