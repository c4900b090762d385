package mirrortests

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

func TestLargeTransactionWaitsInAFile(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.SpoolBytes = 1000
		w.Config.TempDir = t.TempDir()
		m := w.Start()
		txn, err := m.Begin(t.Context(), raidstorage.Meta{})
		if err != nil {
			t.Fatal(err)
		}
		for oid := range raidstorage.OID(50) {
			if err := txn.Store(t.Context(), oid, 0, []byte(strings.Repeat(fmt.Sprint(oid), 50))); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := txn.Vote(t.Context()); err != nil {
			t.Fatal(err)
		}
		if _, err := txn.Finish(t.Context()); err != nil {
			t.Fatal(err)
		}
		for oid := range raidstorage.OID(50) {
			mirrorfixture.WantData(t, m, oid, strings.Repeat(fmt.Sprint(oid), 50))
		}
		w.WantEqual("b1", "b2")
	})
}

// An error in reading the spool file is the mirror's own, and is not blamed on a backend.
func TestSpoolErrorHurtsNoBackend(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		const size = 1_234_577 // identifies the file among the process's descriptors
		w.Config.SpoolBytes, w.Config.TempDir = 1000, t.TempDir()
		m := w.Start()
		w.MustCommit(m, 1, "x")
		txn, err := m.Begin(t.Context(), raidstorage.Meta{})
		if err != nil {
			t.Fatal(err)
		}
		if err := txn.Store(t.Context(), 2, 0, make([]byte, size)); err != nil {
			t.Fatal(err)
		}
		truncateUnlinked(t, size)
		if _, err := txn.Vote(t.Context()); err == nil || !strings.Contains(err.Error(), "spool") {
			t.Errorf("Vote with a spool that cannot be read: got %v, want an error that names the spool", err)
		}
		synctest.Wait()
		w.WantInSync("b1", "b2")
		mirrorfixture.WantData(t, m, 1, "x")
		w.MustCommit(m, 2, "y")
		w.WantEqual("b1", "b2")
	})
}

// unlinkedFile returns the descriptor of the open, unlinked file of the given size. This is the only way to break
// a spool file, which has no name.
func unlinkedFile(t *testing.T, size int64) int {
	t.Helper()
	for fd := range 4096 {
		var stat syscall.Stat_t
		if syscall.Fstat(fd, &stat) == nil && stat.Nlink == 0 && stat.Size == size {
			return fd
		}
	}
	t.Fatal("the spool file was not found")
	return -1
}

// truncateUnlinked empties the result of unlinkedFile.
func truncateUnlinked(t *testing.T, size int64) {
	t.Helper()
	if err := syscall.Ftruncate(unlinkedFile(t, size), 0); err != nil {
		t.Fatal(err)
	}
}

// A blob that was truncated in the spool file is not committed, and no backend is blamed.
func TestSpooledBlobThatIsCutShortIsNotCommitted(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		const size = 2_234_579
		w.Config.TempDir = t.TempDir()
		m := w.Start()
		w.MustCommit(m, 1, "x")
		txn, err := m.Begin(t.Context(), raidstorage.Meta{})
		if err != nil {
			t.Fatal(err)
		}
		blob := strings.NewReader(strings.Repeat("x", size))
		if err := raidstorage.StoreBlob(t.Context(), txn, 2, 0, []byte("r"), blob); err != nil {
			t.Fatal(err)
		}
		truncateUnlinked(t, size)
		if _, err := txn.Vote(t.Context()); err == nil {
			t.Error("a blob that was lost in the spool was accepted")
		}
		synctest.Wait()
		w.WantInSync("b1", "b2")
		w.MustCommit(m, 1, "y")
	})
}

func TestSpooledBlobThatDecaysIsNotCommitted(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		const size = 1_234_577
		w.Config.TempDir = t.TempDir()
		m := w.Start()
		txn, err := m.Begin(t.Context(), raidstorage.Meta{})
		if err != nil {
			t.Fatal(err)
		}
		blob := strings.NewReader(strings.Repeat("x", size))
		if err := raidstorage.StoreBlob(t.Context(), txn, 2, 0, []byte("r"), blob); err != nil {
			t.Fatal(err)
		}
		if _, err := syscall.Pwrite(unlinkedFile(t, size), []byte("y"), 0); err != nil {
			t.Fatal(err)
		}
		if _, err := txn.Vote(t.Context()); err == nil {
			t.Error("a blob that has changed in the spool was accepted")
		}
		synctest.Wait()
		w.WantInSync("b1", "b2")
		w.MustCommit(m, 1, "y")
	})
}

// A file that is moved into a transaction becomes each backend's blob. A rejected file stays in
// place.
func TestMovedBlobFileReachesEveryBackend(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		path := filepath.Join(t.TempDir(), "upload")
		write := func(content string) {
			t.Helper()
			if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		write("content")
		txn, err := m.Begin(t.Context(), raidstorage.Meta{})
		if err != nil {
			t.Fatal(err)
		}
		move := func(data, path string) error {
			return txn.(interface {
				MoveBlob(ctx context.Context, oid raidstorage.OID, serial raidstorage.TID, data []byte, path string) error
			}).MoveBlob(t.Context(), 1, 0, []byte(data), path)
		}
		if _, ok := errors.AsType[*raidstorage.InvalidError](move("r", filepath.Dir(path))); !ok {
			t.Error("a directory was taken")
		}
		if err := move("r", path+".missing"); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("a missing file: %v", err)
		}
		if _, ok := errors.AsType[*raidstorage.InvalidError](move("", path)); !ok {
			t.Error("a blob without data was taken")
		}
		if err := move("r", path); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("the file has its name still: %v", err)
		}
		write("another")
		if _, err := txn.Vote(t.Context()); err != nil {
			t.Fatal(err)
		}
		if _, ok := errors.AsType[*raidstorage.TxnStateError](move("r", path)); !ok {
			t.Error("a blob was taken after the vote")
		}
		tid, err := txn.Finish(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if b, err := os.ReadFile(path); err != nil || string(b) != "another" {
			t.Errorf("what was refused is %q, %v", b, err)
		}
		for _, s := range w.Disks {
			blob, err := raidstorage.Can[raidstorage.BlobLoader](s)
			if err != nil {
				t.Fatal(err)
			}
			if got, err := mirrorfixture.ReadBlob(blob.OpenBlob(t.Context(), 1, tid)); err != nil || got != "content" {
				t.Errorf("%s has %q, %v", s.Name(), got, err)
			}
		}
	})
}

// Like its backends, a mirror stops reading a long blob when the context is canceled.
func TestBlobReadStopsWhenItsContextIsCanceled(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.TempDir = t.TempDir()
		m := w.Start()
		txn, err := m.Begin(t.Context(), raidstorage.Meta{})
		if err != nil {
			t.Fatal(err)
		}
		defer txn.Abort(t.Context())
		ctx, cancel := context.WithCancel(t.Context())
		const size = 16 << 20
		blob := &io.LimitedReader{R: endless(cancel), N: size}
		err = raidstorage.StoreBlob(ctx, txn, 1, 0, []byte("r"), blob)
		if !errors.Is(err, context.Canceled) || blob.N < size/2 {
			t.Errorf("got error %v after %d of %d bytes", err, size-blob.N, size)
		}
	})
}

// endless is an infinite reader that calls the function on each Read.
type endless func()

func (e endless) Read(p []byte) (int, error) {
	e()
	return len(p), nil
}
