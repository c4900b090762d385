//go:build interop && linux

package filestorage_test

import (
	"context"
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/testkit/disktest"
	"github.com/zeoraid/raidstorage/storage"
)

// There are more objects than the device's queue has places, too far apart for one request to cover
// two.
//
// Without rule D2: A client waits for one disk although another has the object. `RWF_NOWAIT` alone
// starts I/O for a missing page, and blocks when the device's queue is full.
func TestColdLoadsNeverBlockOnAHungDevice(t *testing.T) {
	const objects = 300
	disk := disktest.NewBlock(t, 128<<20)
	s := openFor(t, filepath.Join(disk.Dir, "Data.fs"), filestorage.Options{Durability: filestorage.NoSync})
	fill(t, s, objects, 10, 200<<10)
	disk.Evict()
	disk.Hang()
	done := make(chan error, 1)
	go func() {
		var unexpected error
		for oid := storage.OID(1); oid <= objects; oid++ {
			ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
			_, optional := s.LoadBefore(loadhint.Optional(t.Context()), oid, storage.MaxTID)
			_, err := s.LoadBefore(ctx, oid, storage.MaxTID)
			if cancel(); !errors.Is(optional, loadhint.ErrWouldWait) || !errors.Is(err, context.DeadlineExceeded) {
				unexpected = errors.Join(errors.New("object "+oid.String()), optional, err)
			}
		}
		done <- unexpected
	}()
	select {
	case err := <-done:
		if err != nil {
			t.Errorf("a load was not refused: %v", err)
		}
	case <-time.After(time.Minute):
		t.Error("a load is blocked")
	}
}

// A verification that does not read blobs still looks at their files.
func TestBlobStampReturnsWhileTheBlobDiskHangs(t *testing.T) {
	disk := disktest.NewNetwork(t)
	s := openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{BlobDir: filepath.Join(disk.Dir, "blobs")})
	disk.Hang()
	defer time.AfterFunc(10*time.Second, disk.Resume).Stop() // a blocked call then succeeds
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := s.BlobStamp(ctx, 1, 1); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v, want the context's error", err)
	}
}
