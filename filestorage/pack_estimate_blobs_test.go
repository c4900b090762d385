package filestorage_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/runzeofile"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// wantBlobsPacked packs s, and checks the blobs in the estimate and in the result.
func wantBlobsPacked(t *testing.T, s *filestorage.Storage, blobs, retained int64, keepsOldFile bool) {
	t.Helper()
	opts := storage.PackOptions{Through: storage.MaxTID, GC: true}
	e, err := s.EstimatePack(t.Context(), opts)
	if keepsOldFile {
		e.RetainedBytes -= e.Bytes
	}
	if err != nil || e.BlobBytes != blobs || e.RetainedBytes != retained {
		t.Errorf("the estimate has %d bytes of blobs and retains %d, want %d and %d: %v", e.BlobBytes, e.RetainedBytes, blobs, retained, err)
	}
	if err := s.Pack(t.Context(), opts); err != nil {
		t.Fatal(err)
	}
	if r, err := s.Room(t.Context(), false); err != nil || r.PackedBlobs != blobs || r.RetainedBlobs != retained {
		t.Errorf("the pack has removed %d bytes of blobs and retains %d, want %d and %d: %v", r.PackedBlobs, r.RetainedBlobs, blobs, retained, err)
	}
}

func TestPackAndItsEstimateCountBlobs(t *testing.T) {
	t.Parallel()
	const dropped = 3 * int64(len("old"))
	for name, c := range map[string]struct {
		dropOld, otherVolume bool
		retained             int64
	}{"by default": {retained: dropped}, "without old files": {dropOld: true}, "on another volume": {otherVolume: true}} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			opts := filestorage.Options{BlobDir: filepath.Join(dir, "blobs"), PackDropOld: c.dropOld}
			if c.otherVolume {
				volume := testutil.MemoryDir(t)
				if err := os.Symlink(volume, opts.BlobDir); err != nil {
					t.Fatal(err)
				}
				if os.Rename(t.TempDir(), filepath.Join(testutil.MemoryDir(t), "probe")) == nil { // there is only one volume
					c.retained = dropped
				}
			}
			s := openFor(t, filepath.Join(dir, "Data.fs"), opts)
			rewriteBlobs(t, s)
			wantBlobsPacked(t, s, dropped, c.retained, !c.dropOld)
		})
	}
}

// A pack drops the first record of the current blob too, but not its file. These blobs have no sums yet.
func TestBlobWithTwoRecordsCountsOnce(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path, blobs := filepath.Join(dir, "Data.fs"), filepath.Join(dir, "blobs")
	runzeofile.Write(t, path, blobs)
	r, err := filestorage.Recover(t.Context(), path, path+".new", filestorage.InspectOptions{BlobDir: blobs, FreshBlobDir: blobs + ".new"})
	if err != nil || r.Blobs != 2 {
		t.Errorf("Recover = %+v, %v; want 2 blobs", r, err)
	}
	wantBlobsPacked(t, openFor(t, path, filestorage.Options{BlobDir: blobs}), runzeofile.OldSize, runzeofile.OldSize, true)
}
