//go:build unix

package fileproc_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/archive/archivetest"
	"github.com/zeoraid/raidstorage/internal/disk/fileproc"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestMain(m *testing.M) {
	if len(os.Args) == 2 && os.Args[1] == fileproc.Command {
		fileproc.Serve(nil)
		return
	}
	testutil.RunWithLeakCheck(m)
}

func newProcess(t testing.TB) *fileproc.Process {
	p := fileproc.New(func(err error) { t.Error(err) })
	t.Cleanup(p.Close)
	return p
}

func newStore(p *fileproc.Process, dir string) archive.Store {
	store := archive.Dir(dir)
	p.Attach(store.(fileproc.Holder))
	return store
}

func TestDirKeepsTheStoreContract(t *testing.T) {
	p := newProcess(t)
	archivetest.Run(t, true, func(t *testing.T) archive.Store { return newStore(p, t.TempDir()) })
}

func TestLongListingHasTheSizeOfEachObject(t *testing.T) {
	const objects = 300
	dir := t.TempDir()
	for size := range objects {
		testutil.Must(t, os.WriteFile(filepath.Join(dir, fmt.Sprint(size)), make([]byte, size), 0o600))
	}
	listed := 0
	for o, err := range newStore(newProcess(t), dir).List(t.Context(), "") {
		testutil.Must(t, err, os.RemoveAll(filepath.Join(dir, "250"))) // in the middle of a later batch
		if listed++; o.Key != fmt.Sprint(o.Size) {
			t.Errorf("object %s has %d bytes", o.Key, o.Size)
		}
	}
	if listed != objects-1 {
		t.Errorf("listed %d objects, want %d", listed, objects-1)
	}
}

// An archive would take a short or missing file for damage.
func TestExitIsNotTheEndOfAFile(t *testing.T) {
	p, pipe := newProcess(t), filepath.Join(t.TempDir(), "pipe")
	testutil.Must(t, syscall.Mkfifo(pipe, 0o600))
	f, err := p.OpenFile(pipe, os.O_RDWR, 0)
	testutil.Must(t, err)
	read := make(chan error)
	go func() {
		_, err := io.ReadAll(f) // blocks
		read <- err
	}()
	if _, err := p.Stat(pipe + "-missing"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("another call: %v", err)
	}
	p.Close()
	for _, err := range []error{<-read, p.Remove(pipe)} {
		if !errors.Is(err, fileproc.ErrExited) {
			t.Errorf("got %v, want ErrExited", err)
		}
	}
}

func TestCallsWorkIfNoProcessCanBeStarted(t *testing.T) {
	t.Setenv("TOO_LONG_FOR_EXEC", strings.Repeat("x", 4<<20))
	warnings := 0
	p := fileproc.New(func(error) { warnings++ })
	defer p.Close()
	testutil.Must(t, newStore(p, t.TempDir()).Put(t.Context(), "key", strings.NewReader("x"), 1))
	if warnings != 1 {
		t.Errorf("%d warnings, want 1", warnings)
	}
}

func BenchmarkPutAndGet(b *testing.B) {
	for name, p := range map[string]*fileproc.Process{"direct": nil, "process": newProcess(b)} {
		for _, size := range []int64{4 << 10, 16 << 20} {
			b.Run(fmt.Sprint(name, "/", size), func(b *testing.B) {
				store, data := newStore(p, b.TempDir()), make([]byte, size)
				b.SetBytes(size)
				for b.Loop() {
					testutil.Must(b, store.Put(b.Context(), "a/b", bytes.NewReader(data), size))
					body, err := store.Get(b.Context(), "a/b")
					testutil.Must(b, err)
					_, err = io.ReadFull(body, data)
					testutil.Must(b, err, body.Close(), store.Delete(b.Context(), "a/b"))
				}
			})
		}
	}
}
