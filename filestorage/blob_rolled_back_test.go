package filestorage_test

import (
	"errors"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// restored returns a storage with one blob whose data file was restored from a backup, which rolled
// back two transactions with blobs.
func restored(t *testing.T, opts filestorage.Options) (s *filestorage.Storage, dir string, kept storage.TID) {
	t.Helper()
	s, dir = tempBlobs(t, opts)
	put(t, s, 0, "root")
	kept = putBlob(t, s, 1, "kept")
	backup := read(t, s.Name())
	putBlob(t, s, 1, "rolled back")
	putBlob(t, s, 2, "rolled back")
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	write(t, s.Name(), backup)
	return openBlobs(t, s.Name(), opts), dir, kept
}

func stagedPackTo(t *testing.T, s *filestorage.Storage, through storage.TID, switches bool) {
	t.Helper()
	staged, err := s.StagePack(t.Context(), storage.PackOptions{Through: through, Decided: true})
	if err != nil {
		t.Fatal(err)
	}
	if switches {
		err = staged.Switch(t.Context())
	}
	if err := errors.Join(err, staged.End(t.Context())); err != nil {
		t.Fatal(err)
	}
}

func TestAPackRemovesBlobsOfRolledBackTransactions(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ staged, frees, dropOld bool }{{false, false, false}, {false, true, true}, {true, false, true}, {true, true, false}} {
		s, dir, kept := restored(t, filestorage.Options{PackDropOld: c.dropOld})
		through := kept
		if c.frees {
			through = put(t, s, 0, "root again")
		}
		if c.staged {
			stagedPackTo(t, s, through, true)
		} else {
			pack(t, s, through, false)
		}
		if n := countBlobs(t, dir); n != 1 {
			t.Errorf("%+v: %d blobs, want 1", c, n)
		}
		wantBlob(t, s, 1, kept, "kept")
		if !c.dropOld && countBlobs(t, dir+".old") < 2 {
			t.Errorf("%+v: the removed blobs were not kept", c)
		}
	}
}

func TestRolledBackBlobsOutliveAnEarlierOrAbandonedPack(t *testing.T) {
	t.Parallel()
	s, dir, kept := restored(t, filestorage.Options{})
	last := put(t, s, 0, "root again")
	pack(t, s, kept, false)
	stagedPackTo(t, s, last, false)
	if n := countBlobs(t, dir); n != 3 {
		t.Errorf("%d blobs, want 3", n)
	}
}

// onLog calls do when a log line contains text.
type onLog struct {
	text string
	do   func()
}

func (l *onLog) Write(line []byte) (int, error) {
	if l.do != nil && strings.Contains(string(line), l.text) {
		l.do()
	}
	return len(line), nil
}

// Until its transaction is finished, the blob of a vote looks as if it had been rolled back.
func TestAPackKeepsTheBlobOfACommitInProgress(t *testing.T) {
	t.Parallel()
	var finish onLog
	s, _ := tempBlobs(t, filestorage.Options{Logger: slog.New(slog.NewTextHandler(&finish, nil))})
	last := putBlob(t, s, 1, "one")
	txn := begin(t, s, storage.Meta{})
	if err := storage.StoreBlob(t.Context(), txn, 2, 0, []byte(blobRecord), strings.NewReader("two")); err != nil {
		t.Fatal(err)
	}
	vote, err := txn.Vote(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	finish = onLog{"rolled-back", func() {
		if _, err := txn.Finish(t.Context()); err != nil {
			t.Error(err)
		}
	}}
	pack(t, s, last, false)
	wantBlob(t, s, 2, vote.TID, "two")
}

func TestAPackKeepsTheBlobsOfAnotherDatabase(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		ownBlob bool
		rounds  int
	}{"interleaved commits": {true, 20}, "no blob of its own": {false, 2}} {
		opts := filestorage.Options{Durability: filestorage.NoSync, PackDropOld: true}
		s, dir := tempBlobs(t, opts)
		opts.BlobDir = dir
		other := openFor(t, filepath.Join(t.TempDir(), "Other.fs"), opts)
		want := c.rounds
		if c.ownBlob {
			putBlob(t, s, 1, "own")
			want++
		}
		for range c.rounds {
			put(t, s, 0, "root")
			putBlob(t, other, 2, "foreign")
		}
		pack(t, s, put(t, s, 0, "root"), false)
		if n := countBlobs(t, dir); n != want {
			t.Errorf("%s: %d blobs, want %d", name, n, want)
		}
	}
}
