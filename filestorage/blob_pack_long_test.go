//go:build long

package filestorage_test

import (
	"context"
	"errors"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// interruptedFile lets left reads pass, and calls hook after the next one.
type interruptedFile struct {
	filestorage.File
	left int
	hook func()
}

func (f *interruptedFile) ReadAt(b []byte, off int64) (int, error) {
	n, err := f.File.ReadAt(b, off)
	if hook := f.hook; hook != nil {
		if f.left--; f.left < 0 {
			f.hook = nil
			hook()
		}
	}
	return n, err
}

// A recovery restores a transaction that the pack dropped, at each step of the sweep. When the
// sweep reaches its blob, the transaction has either only voted, or has started a finish that is
// not awaited yet.
func TestSweepKeepsBlobsThatARecoveryRestores(t *testing.T) {
	t.Parallel()
	for _, durability := range []filestorage.Durability{filestorage.Sync, filestorage.NoSync} {
		for _, pause := range []time.Duration{0, time.Minute} {
			fired := true
			for n := 0; fired; n++ {
				synctest.Test(t, func(t *testing.T) { fired = sweepDuringRecovery(t, durability, n, pause) })
			}
		}
	}
}

func sweepDuringRecovery(t *testing.T, durability filestorage.Durability, reads int, pause time.Duration) (fired bool) {
	path := filepath.Join(t.TempDir(), "Data.fs")
	opts := filestorage.Options{BlobDir: path + ".blobs", Durability: durability}
	s := openFor(t, path, opts)
	put(t, s, 0, storagetest.Pickled("root", 1))
	putBlob(t, s, 1, "one")
	dropped := putBlob(t, s, 2, "garbage, to this storage")
	interruptPack(t, s, dropped)

	// This keeps Open from sweeping before the test is ready.
	rename(t, path+".unswept", path+".later")
	f := &interruptedFile{left: reads}
	s, err := filestorage.OpenWith(t.Context(), path, opts, func(file filestorage.File) filestorage.File {
		f.File = file
		return f
	})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	rename(t, path+".later", path+".unswept")

	var wait func(context.Context) error
	var failed error
	started := make(chan struct{})
	f.hook = func() {
		fired = true
		go func() {
			defer close(started)
			wait, failed = restoreWithPause(t.Context(), s, dropped, pause)
		}()
		synctest.Wait() // until the recovery has finished, is pausing, or waits for the sweep
	}
	sweep(t, s)
	f.hook = nil
	if !fired {
		wantNoBlob(t, s, 2, dropped)
		if n := countBlobs(t, opts.BlobDir); n != 1 {
			t.Errorf("%d blobs are left, want 1", n)
		}
		return false
	}
	if <-started; failed == nil {
		failed = wait(t.Context())
	}
	if failed != nil {
		t.Fatal(failed)
	}
	wantBlob(t, s, 2, dropped, "the same again")
	return true
}

// restoreWithPause restores the transaction, and pauses between its vote and its finish.
func restoreWithPause(ctx context.Context, s *filestorage.Storage, tid storage.TID, pause time.Duration) (wait func(context.Context) error, err error) {
	txn, err := s.Begin(ctx, storage.Meta{TID: tid})
	if err != nil {
		return nil, err
	}
	err = txn.Restore(ctx, storage.Record{OID: 2, TID: tid, Data: []byte(blobRecord), OpenBlob: blobOf("the same again")})
	if err == nil {
		_, err = txn.Vote(ctx)
	}
	if err != nil {
		return nil, errors.Join(err, txn.Abort(ctx))
	}
	time.Sleep(pause) // simulated
	return txn.(storage.FinishStarter).StartFinish(ctx)
}
