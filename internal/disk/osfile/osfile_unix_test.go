//go:build darwin || freebsd || linux

package osfile

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func create(t *testing.T, data string) *os.File {
	t.Helper()
	f, err := os.Create(filepath.Join(t.TempDir(), "file"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.Close() })
	if _, err := f.WriteString(data); err != nil {
		t.Fatal(err)
	}
	return f
}

func TestLockExcludesOtherDescriptors(t *testing.T) {
	t.Parallel()
	f := create(t, "")
	other, err := os.Open(f.Name())
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	if err := Lock(f); err != nil {
		t.Fatal(err)
	}
	if err := Lock(other); !errors.Is(err, syscall.EWOULDBLOCK) {
		t.Errorf("second lock: got %v, want EWOULDBLOCK", err)
	}
	if err := errors.Join(Unlock(f), Lock(other)); err != nil {
		t.Errorf("lock after unlock: %v", err)
	}
}

func TestReadUncached(t *testing.T) {
	t.Parallel()
	f := create(t, "FS30 and more")
	if err := errors.Join(Datasync(f), SyncParent(f.Name())); err != nil {
		t.Fatal(err)
	}
	if b, err := ReadUncached(f.Name(), 4); err != nil || string(b) != "FS30" {
		t.Errorf("got %q, %v", b, err)
	}
	if _, err := ReadUncached(f.Name(), 100); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("short file: got %v, want ErrUnexpectedEOF", err)
	}
}

func TestCreateLikeCopiesPermissions(t *testing.T) {
	t.Parallel()
	like := create(t, "")
	if err := like.Chmod(0o640); err != nil {
		t.Fatal(err)
	}
	for model, want := range map[string]fs.FileMode{like.Name(): 0o640, like.Name() + ".missing": 0o600} {
		f, err := CreateLike(filepath.Join(t.TempDir(), "new"), os.O_RDWR, model)
		if err != nil {
			t.Fatal(err)
		}
		info, err := f.Stat()
		if err = errors.Join(err, f.Close()); err != nil {
			t.Fatal(err)
		}
		if got := info.Mode().Perm(); got != want {
			t.Errorf("like %s: got mode %v, want %v", model, got, want)
		}
	}
}
