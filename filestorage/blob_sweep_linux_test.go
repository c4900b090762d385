package filestorage_test

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

func TestSweepStopsIfTheBlobsMayBeNeededAgain(t *testing.T) {
	t.Parallel()
	type sweeping struct {
		*filestorage.Storage
		dir           string
		disk          *packSyncFault
		through, last storage.TID
	}
	// Each fault calls start, which returns when the sweep has ended or waits for the commit lock.
	for name, fault := range map[string]func(t *testing.T, s sweeping, start func()){
		"an fsync has failed": func(t *testing.T, s sweeping, start func()) {
			failCommit(t, s.Storage, s.disk)
			start()
		},
		"the log is truncated": func(t *testing.T, s sweeping, start func()) {
			defer holdCommitLockOf(t, s.Storage)()
			go func() {
				if err := s.TruncateAfter(t.Context(), s.through, s.last); err != nil {
					t.Error(err)
				}
			}()
			synctest.Wait()
			start()
		},
		"another storage opens the directory": func(t *testing.T, s sweeping, start func()) {
			defer holdCommitLockOf(t, s.Storage)()
			start()
			openFor(t, s.Name()+".copy", filestorage.Options{BlobDir: s.dir, Durability: filestorage.NoSync})
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				var s sweeping
				s.Storage, s.dir = tempBlobs(t, filestorage.Options{PackDropOld: true})
				for range 20 { // more than are removed at a time
					s.through = putBlob(t, s.Storage, 1, "revision")
				}
				s.last, s.disk = put(t, s, 0, "later"), withPackSyncFault(s.Storage)
				staged := stageCaughtUp(t, s.Storage, s.through)
				wantPackStep(t, staged.Switch(t.Context()))
				ended := make(chan error, 1)
				fault(t, s, func() {
					go func() { ended <- staged.End(t.Context()) }()
					synctest.Wait()
				})
				err := <-ended
				endsItsBatch := name == "another storage opens the directory"
				if n := countBlobs(t, s.dir); n <= 1 || n < 20 && !endsItsBatch {
					t.Errorf("the sweep has left %d blobs, and returned %v", n, err)
				}
				_ = s.Close() // it may have failed
			})
		})
	}
}

func holdCommitLockOf(t *testing.T, s *filestorage.Storage) (release func()) {
	t.Helper()
	txn := begin(t, s, storage.Meta{})
	err := txn.Store(t.Context(), 9, 0, []byte("never finished"))
	_, refused := txn.Vote(t.Context())
	wantPackStep(t, errors.Join(err, refused))
	return func() { wantPackStep(t, txn.Abort(t.Context())) }
}

// The pack of a staging server with production's `blob-dir` must keep what production's last pack has kept (rule K10).
func TestAPackKeepsTheOldBlobsOfAnotherOpenStorage(t *testing.T) {
	t.Parallel()
	production, dir := tempBlobs(t, filestorage.Options{Durability: filestorage.NoSync})
	pack(t, production, rewriteBlobs(t, production), false)
	staging := openFor(t, fileWith(t, read(t, production.Name())), filestorage.Options{BlobDir: dir, Durability: filestorage.NoSync})
	pack(t, staging, put(t, staging, 0, "an edit"), false)
	if n := countBlobs(t, dir+".old"); n != 6 {
		t.Errorf("%d of the 6 old blobs are left", n)
	}
}
