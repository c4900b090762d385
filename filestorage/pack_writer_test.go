package filestorage_test

import (
	"errors"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// firstSyncFails fails only the first fsync of the files that it creates, as Linux does after a lost write.
type firstSyncFails struct {
	filestorage.DirOps
	filestorage.File
	failed *atomic.Bool
}

func (f firstSyncFails) Create(path string) (_ filestorage.File, err error) {
	f.File, err = f.DirOps.Create(path)
	return f, err
}

func (f firstSyncFails) Sync() error {
	if !f.failed.Swap(true) {
		return syscall.EIO
	}
	return nil
}

func TestFailedBackgroundSyncStopsAPack(t *testing.T) {
	t.Parallel()
	s := openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})
	put(t, s, 0, "obsolete")
	var last storage.TID
	for oid := range storage.OID(8) {
		last = put(t, s, oid, strings.Repeat("x", 600<<10))
	}
	s.SetDir(firstSyncFails{DirOps: filestorage.OSDir(), failed: new(atomic.Bool)})
	for _, want := range []error{syscall.EIO, nil} {
		if err := s.Pack(t.Context(), storage.PackOptions{Through: last}); !errors.Is(err, want) {
			t.Fatalf("the pack returned %v, want %v", err, want)
		}
	}
	if proof, err := s.Prove(t.Context(), last, nil); proof != storage.ProofRight {
		t.Errorf("a transaction that spans several buffers has the proof %v (%v)", proof, err)
	}
}
