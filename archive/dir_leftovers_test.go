package archive_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// archivedInDir returns an archiver that has archived its source in store.
func archivedInDir(t *testing.T, store archive.Store) (*archive.Archiver, archive.Source) {
	s := &site{T: t, db: newDB(t)}
	storagetest.Transact(t, s.db, storage.Meta{}, func(txn storage.Txn) error {
		return txn.Store(t.Context(), 0, 0, []byte(storagetest.Pickled("root")))
	})
	opts, source := archive.Options{TempDir: t.TempDir()}, archive.Source{Storage: s.db, ID: "site"}
	_, err := archive.Init(t.Context(), store, opts)
	s.ok(err)
	ar, err := archive.NewArchiver(store, archive.Config{Options: opts, Interval: 10 * time.Millisecond})
	s.ok(err)
	s.ok(ar.Sync(t.Context(), source))
	return ar, source
}

func filesLike(t *testing.T, pattern string) []string {
	t.Helper()
	files, err := filepath.Glob(pattern)
	if err != nil {
		t.Fatal(err)
	}
	return files
}

func TestHungWriteBlocksNeitherTheFinalUploadNorTheStop(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, store, resume := &site{T: t}, archive.Dir(t.TempDir()), make(chan struct{})
		defer close(resume)
		ar, source := archivedInDir(t, store)
		archive.HangWrite(store, resume)
		last := s.commit(source.Storage, "last")
		ctx, stop := context.WithCancel(t.Context())
		stop()
		stopped := time.Now()
		s.ok(ar.Run(ctx, source))
		if took := time.Since(stopped); took >= archive.DefaultFlushTimeout+time.Second {
			t.Errorf("the stop took %v", took)
		}
		a, err := archive.Open(t.Context(), store, archive.Options{})
		s.ok(err)
		p, err := a.Resolve(t.Context(), archive.Target{})
		s.ok(err)
		restored, err := s.copyOf(p.Iterate(t.Context(), 0, storage.MaxTID))
		s.ok(err)
		if got, err := restored.LastTID(t.Context()); got != last {
			t.Errorf("the restore ends at %v (%v), want %v", got, err, last)
		}
	})
}

// A stop during the first base uses all of its time, and only then interrupts the uploads.
func TestStopWaitsForAWriteThatEndsJustAfterTheFlushTimeout(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, store := &site{T: t}, archive.Dir(t.TempDir())
		ar, source := archivedInDir(t, store)
		write, end := context.WithTimeout(t.Context(), archive.DefaultFlushTimeout+100*time.Millisecond)
		defer end()
		archive.HangWrite(store, write.Done())
		ctx, stop := context.WithCancel(t.Context())
		stop()
		s.ok(ar.Run(ctx, source))
		if write.Err() == nil {
			t.Error("Run has returned during the write")
		}
	})
}

// A server restarts within seconds of a crash, when the file that it was writing is still new.
func TestRunningServerRemovesTheIncompleteFileOfACrash(t *testing.T) {
	t.Parallel()
	dayAgo := time.Now().Add(-day - time.Minute) // by the disk's clock, which differs from the simulated one
	for name, skew := range map[string]time.Duration{"clock behind": -10 * day, "clock right": 0, "clock ahead": 10 * day} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				pass(time.Until(dayAgo) + skew)
				s, root := &site{T: t}, t.TempDir()
				crashed, inUse := filepath.Join(root, ".tmp", "put-1"), filepath.Join(root, ".tmp", "put-2")
				s.ok(os.Mkdir(filepath.Dir(crashed), 0o700))
				s.ok(os.WriteFile(crashed, []byte("half a blob"), 0o600))
				store := archive.Dir(root)
				s.ok(store.Put(t.Context(), "first", strings.NewReader("x"), 1))

				pass(day)
				s.ok(os.Chtimes(crashed, dayAgo, dayAgo))
				s.ok(os.WriteFile(inUse, []byte("another writer's"), 0o600))
				s.ok(store.Put(t.Context(), "second", strings.NewReader("x"), 1))
				if diff := cmp.Diff([]string{inUse}, filesLike(t, root+"/.tmp/*")); diff != "" {
					t.Errorf("incomplete files (-want +got):\n%s", diff)
				}
			})
		})
	}
}
