package filestorage_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func TestReserveAllocatesWithoutChangingTheFile(t *testing.T) {
	t.Parallel()
	const size = 3 << 20
	path := filepath.Join(testutil.PreallocatingDir(t), "Data.fs")
	s := openFor(t, path, filestorage.Options{})
	put(t, s, 1, "one")
	before, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	want := func(when string, allocated bool) {
		t.Helper()
		var st syscall.Stat_t
		now, err := os.ReadFile(path)
		if err = errors.Join(err, syscall.Stat(path, &st)); err != nil || !bytes.Equal(now, before) {
			t.Fatalf("%s: the file has changed: %v", when, err)
		}
		if got := st.Blocks * 512; got >= int64(len(before))+size != allocated {
			t.Errorf("%s: %d bytes are allocated", when, got)
		}
	}
	r, err := s.Reserve(t.Context(), s, nil, size)
	if err != nil {
		t.Fatal(err)
	}
	want("reserved", true)
	abortVote(t, s)
	want("after an abort", true)
	r.Release()
	abortVote(t, s)
	want("released", false)

	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	_, err = s.Reserve(t.Context(), s, nil, 1)
	if _, refused := errors.AsType[*storage.ReadOnlyError](err); !refused {
		t.Errorf("Reserve in a deleted file returned %v", err)
	}
}

// On other file systems, such as btrfs and overlayfs, allocated space does not guarantee a write.
func TestReserveIsSupportedOnlyWhereTheFileSystemPreallocates(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := openFor(t, filepath.Join(dir, "Data.fs"), filestorage.Options{})
	r, err := s.Reserve(t.Context(), s, nil, 1)
	if err == nil {
		r.Release()
	}
	var want error
	if !testutil.Preallocates(t, dir) {
		want = errors.ErrUnsupported
	}
	if !errors.Is(err, want) {
		t.Errorf("Reserve returned %v, want %v", err, want)
	}
	put(t, s, 1, "one")
}

// The host of a remote backend can still hold a reservation when a pack has shrunk the file.
func TestReservationsDoNotRegrowAPackedFile(t *testing.T) {
	t.Parallel()
	const size = 2 << 20
	path := filepath.Join(testutil.PreallocatingDir(t), "Data.fs")
	s := openFor(t, path, filestorage.Options{})
	put(t, s, 1, strings.Repeat("x", size))
	last := put(t, s, 1, "small")
	r, err := s.Reserve(t.Context(), s, nil, 1)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Release()
	if err := s.Pack(t.Context(), storage.PackOptions{Through: last}); err != nil {
		t.Fatal(err)
	}
	abortVote(t, s)
	var st syscall.Stat_t
	if err := syscall.Stat(path, &st); err != nil || st.Blocks*512 >= size {
		t.Errorf("a file of %d bytes occupies %d: %v", st.Size, st.Blocks*512, err)
	}
}

// abortVote aborts a transaction that has voted, which truncates the file.
func abortVote(t *testing.T, s storage.Storage) {
	t.Helper()
	txn, err := s.Begin(t.Context(), storage.Meta{})
	if err == nil {
		_, err = txn.Vote(t.Context())
	}
	if err != nil || txn.Abort(t.Context()) != nil {
		t.Fatal(err)
	}
}

// Reserve must see a transaction that is waiting for its fsync.
func TestReserveRejectsWhatAStartedFinishChanges(t *testing.T) {
	t.Parallel()
	s := openFor(t, filepath.Join(testutil.PreallocatingDir(t), "Data.fs"), filestorage.Options{})
	first := put(t, s, 1, "one")
	txn, err := s.Begin(t.Context(), storage.Meta{})
	if err != nil || txn.Store(t.Context(), 1, first, []byte("two")) != nil {
		t.Fatal(err)
	}
	vote, err := txn.Vote(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	wait, err := txn.(storage.FinishStarter).StartFinish(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	r, err := s.Reserve(t.Context(), s, []storage.Plan{{OID: 1, Serial: first}, {OID: 2}}, 1)
	if err = errors.Join(err, wait(t.Context())); err != nil || len(r.Rejected) != 1 || r.Rejected[0] != 1 || r.Last != vote.TID {
		t.Errorf("rejected %v after %v, %v", r.Rejected, r.Last, err)
	}
}

func TestAReservationDoesNotHideARemovedFileForLong(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(testutil.PreallocatingDir(t), "Data.fs")
		s := openFor(t, path, filestorage.Options{})
		r, err := s.Reserve(t.Context(), s, nil, 1)
		if err = errors.Join(err, os.Remove(path)); err != nil {
			t.Fatal(err)
		}
		defer r.Release()
		time.Sleep(time.Millisecond) // simulated time
		txn, err := s.Begin(t.Context(), storage.Meta{})
		if err == nil {
			_, err = txn.Vote(t.Context())
			defer txn.Abort(t.Context())
		}
		if _, refused := errors.AsType[*storage.ReadOnlyError](err); !refused {
			t.Errorf("a vote in a deleted file returned %v", err)
		}
	})
}
