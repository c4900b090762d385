package filestorage_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// scatteredObjects is the number of objects in scatteredLog. No two share a lookup in the blob directory.
const scatteredObjects = 200

// scatteredLog returns a storage in which each transaction changes all objects, as in a catalog.
func scatteredLog(t *testing.T, transactions int) *filestorage.Storage {
	t.Helper()
	path := filepath.Join(testutil.MemoryDir(t), "Data.fs")
	s := openFor(t, path, filestorage.Options{BlobDir: path + ".blobs", Durability: filestorage.NoSync})
	for n := storage.OID(0); n < scatteredObjects && transactions > 0; n++ {
		dir, err := s.BlobFolder(n << 16)
		if err := errors.Join(err, os.MkdirAll(filepath.Dir(dir), 0o700)); err != nil {
			t.Fatal(err)
		}
	}
	for i := range transactions {
		commit(t, s, storage.Meta{TID: risingTIDs(i)}, func(txn storage.Txn) (err error) {
			for n := storage.OID(0); n < scatteredObjects && err == nil; n++ {
				err = txn.Restore(t.Context(), storage.Record{OID: n << 16, TID: risingTIDs(i), Data: []byte("bucket")})
			}
			return err
		})
	}
	return s
}

// readPart reads up to limit transactions. It returns the objects with blobs, and the number of disk
// accesses, each of which is reported as progress.
func readPart(ctx context.Context, t *testing.T, s storage.Storage, from storage.TID, limit int) (blobs []storage.OID, accesses int64) {
	t.Helper()
	var reports atomic.Int64
	for txn, err := range s.Iterate(deadline.Observe(ctx, func() { reports.Add(1) }), from, storage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		for rec, err := range txn.Records {
			if err != nil {
				t.Fatal(err)
			}
			if rec.OpenBlob != nil {
				blobs = append(blobs, rec.OID)
			}
		}
		if limit--; limit == 0 {
			break
		}
	}
	return blobs, reports.Load()
}

// storeHiddenBlob commits a blob whose record does not show its class.
func storeHiddenBlob(t *testing.T, s storage.Storage, oid storage.OID) {
	t.Helper()
	commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, oid, 0, []byte("encrypted"), strings.NewReader("contents"))
	})
}

// A takeover reads the last transaction in this way.
func TestIterationThatIgnoresBlobsListsNoDirectories(t *testing.T) {
	t.Parallel()
	s := scatteredLog(t, 1)
	_, with := readPart(t.Context(), t, s, 0, 1)
	if _, without := readPart(loadhint.IgnoreBlobs(t.Context()), t, s, 0, 1); with < scatteredObjects || without > scatteredObjects/4 {
		t.Errorf("%d disk accesses with blobs, and %d without", with, without)
	}
}

func TestObjectsFarFromAnyBlobShareOneLookup(t *testing.T) {
	t.Parallel()
	s := scatteredLog(t, 0)
	commit(t, s, storage.Meta{}, func(txn storage.Txn) (err error) {
		for n := storage.OID(0); n < 258 && err == nil; n++ {
			err = txn.Store(t.Context(), n<<8, 0, []byte("bucket"))
		}
		return err
	})
	const withBlob = 258 << 8
	storeHiddenBlob(t, s, withBlob)
	if blobs, accesses := readPart(t.Context(), t, s, 0, 2); accesses > 20 || !slices.Equal(blobs, []storage.OID{withBlob}) {
		t.Errorf("%d disk accesses found the blobs of %v", accesses, blobs)
	}
}

func TestWidelyScatteredObjectsShareLookups(t *testing.T) {
	t.Parallel()
	s := scatteredLog(t, 0)
	commit(t, s, storage.Meta{}, func(txn storage.Txn) (err error) {
		for n := storage.OID(1); n < 500 && err == nil; n++ {
			err = txn.Store(t.Context(), n*0x1_0203_0405, 0, []byte("bucket"))
		}
		return err
	})
	want := []storage.OID{7, 1 << 12, 1 << 20, 1 << 28, 1 << 36, 1 << 44}
	for _, oid := range want {
		storeHiddenBlob(t, s, oid)
	}
	if blobs, accesses := readPart(t.Context(), t, s, 0, 10); accesses > 50 || !slices.Equal(blobs, want) {
		t.Errorf("%d disk accesses found the blobs of %v", accesses, blobs)
	}
}

func TestLargeUndoRestoresABlob(t *testing.T) {
	t.Parallel()
	const objects, withBlob = 2000, 1 << 20
	s := scatteredLog(t, 0)
	var tid storage.TID
	for _, contents := range []string{"earlier", "later"} {
		tid = commit(t, s, storage.Meta{}, func(txn storage.Txn) (err error) {
			for n := storage.OID(0); n < objects && err == nil; n++ {
				err = txn.Store(t.Context(), n<<8, tid, []byte(contents))
			}
			return errors.Join(err, storage.StoreBlob(t.Context(), txn, withBlob, tid, []byte("encrypted"), strings.NewReader(contents)))
		})
	}
	tid = commit(t, s, storage.Meta{}, func(txn storage.Txn) error { return storage.Undo(t.Context(), txn, tid) })
	blob, err := s.OpenBlob(t.Context(), withBlob, tid)
	if err == nil {
		err = errors.Join(iotest.TestReader(blob, []byte("earlier")), blob.Close())
	}
	if err != nil {
		t.Error(err)
	}
}

func TestSmallAndLargeBlobsOfABackendsLogAreComplete(t *testing.T) {
	t.Parallel()
	path := filepath.Join(testutil.MemoryDir(t), "Data.fs")
	ctx := openargs.With(t.Context(), func(a *openargs.Args) { a.ReadTimeout = func() time.Duration { return time.Minute } })
	s, err := filestorage.Open(ctx, path, filestorage.Options{BlobDir: path + ".blobs"})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for _, size := range []int{0, 1, 16 << 10, 16<<10 + 1} {
		want := strings.Repeat("b", size)
		tid := commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
			return storage.StoreBlob(ctx, txn, storage.OID(size), 0, []byte(blobPickle), strings.NewReader(want))
		})
		for txn := range s.Iterate(ctx, tid, tid) {
			for rec := range txn.Records {
				blob, err := rec.OpenBlob(ctx)
				if err == nil {
					err = errors.Join(iotest.TestReader(blob, []byte(want)), blob.Close())
				}
				if err != nil {
					t.Errorf("%d bytes: %.200v", size, err)
				}
			}
		}
	}
}

func TestCopyInPartsListsEachBlobDirectoryOnce(t *testing.T) {
	t.Parallel()
	s := scatteredLog(t, 5)
	for i := range 5 {
		if _, accesses := readPart(t.Context(), t, s, risingTIDs(i), 1); accesses >= scatteredObjects != (i == 0) {
			t.Errorf("part %d took %d disk accesses", i, accesses)
		}
	}
}

func TestCopyInPartsFindsABlobThatIsCommittedMeanwhile(t *testing.T) {
	t.Parallel()
	for _, truncate := range []bool{false, true} {
		s := scatteredLog(t, 3)
		readPart(t.Context(), t, s, 0, 1)
		if truncate {
			if err := s.TruncateAfter(t.Context(), risingTIDs(1), risingTIDs(2)); err != nil {
				t.Fatal(err)
			}
		}
		storeHiddenBlob(t, s, 1)
		if blobs, _ := readPart(t.Context(), t, s, risingTIDs(1), 10); !slices.Equal(blobs, []storage.OID{1}) {
			t.Errorf("truncated %v: found the blobs of %v", truncate, blobs)
		}
	}
}

func TestCopyThatStartsOverFindsARestoredBlobDirectory(t *testing.T) {
	t.Parallel()
	s := scatteredLog(t, 2)
	storeHiddenBlob(t, s, 1)
	dir, err := s.BlobFolder(1)
	if err == nil {
		err = os.Rename(dir, dir+".lost")
	}
	if readPart(t.Context(), t, s, 0, 1); err == nil {
		err = os.Rename(dir+".lost", dir)
	}
	if blobs, _ := readPart(t.Context(), t, s, 0, 10); err != nil || !slices.Equal(blobs, []storage.OID{1}) {
		t.Errorf("found the blobs of %v: %v", blobs, err)
	}
}
