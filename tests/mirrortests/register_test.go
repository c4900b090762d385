package mirrortests

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestMembershipStoresConform(t *testing.T) {
	t.Parallel()
	t.Run("memory", func(t *testing.T) {
		t.Parallel()
		storagetest.RunRegister(t, func(testing.TB) raidstorage.Register { return &raidstorage.MemoryRegister{} })
	})
	t.Run("file", func(t *testing.T) {
		t.Parallel()
		storagetest.RunRegister(t, func(t testing.TB) raidstorage.Register {
			r, err := raidstorage.OpenFileRegister(t.TempDir())
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { r.Close() })
			return r
		})
	})
}

// A note must not overwrite the files that determine which backends are in sync.
func TestMetadataCannotOverwriteMembershipFiles(t *testing.T) {
	t.Parallel()
	r, err := raidstorage.OpenFileRegister(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	for _, name := range []string{"membership", "marks", "acknowledged"} {
		if _, ok := errors.AsType[*raidstorage.InvalidError](r.WriteNote(t.Context(), name, []byte("1"))); !ok {
			t.Errorf("a note may be called %s", name)
		}
	}
}

func TestFileRegisterOutlivesItsProcess(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	r, err := raidstorage.OpenFileRegister(dir)
	if err != nil {
		t.Fatal(err)
	}
	want := raidstorage.Membership{Epoch: 1, InSync: []string{"a"}}
	if err := r.CompareAndSet(t.Context(), want); err != nil {
		t.Fatal(err)
	}
	if _, err := r.Reserve(t.Context(), raidstorage.Marks{}, raidstorage.Marks{OID: 7, TID: 9}); err != nil {
		t.Fatal(err)
	}
	_, err = raidstorage.OpenFileRegister(dir)
	if _, ok := errors.AsType[*raidstorage.InvalidError](err); !ok || !strings.Contains(err.Error(), fmt.Sprintf("ps -fp %d", os.Getpid())) {
		t.Errorf("opening the directory twice: got %v, want *InvalidError that names this process", err)
	}
	r.Close()
	r, err = raidstorage.OpenFileRegister(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	got, err := r.Load(t.Context())
	if diff := cmp.Diff(want, got); diff != "" || err != nil {
		t.Errorf("after reopening (%v):\n%s", err, diff)
	}
	if from, err := r.Reserve(t.Context(), raidstorage.Marks{}, raidstorage.Marks{}); from != (raidstorage.Marks{OID: 7, TID: 9}) || err != nil {
		t.Errorf("marks after reopening: %+v, %v", from, err)
	}
}

// Close releases the lock even while a child process that is starting holds copies of all
// descriptors.
func TestFileRegisterIsFreeOnceClosed(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	r, err := raidstorage.OpenFileRegister(dir)
	if err != nil {
		t.Fatal(err)
	}
	var lock syscall.Stat_t
	if err := syscall.Stat(filepath.Join(dir, "lock"), &lock); err != nil {
		t.Fatal(err)
	}
	found := false
	for fd := range 1024 {
		var at syscall.Stat_t
		if syscall.Fstat(fd, &at) != nil || at.Dev != lock.Dev || at.Ino != lock.Ino {
			continue
		}
		again, err := syscall.Dup(fd)
		if err != nil {
			t.Fatal(err)
		}
		defer syscall.Close(again)
		found = true
		break // the next match would be the duplicate
	}
	if !found {
		t.Fatal("no descriptor of the lock was found")
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	if r, err = raidstorage.OpenFileRegister(dir); err != nil {
		t.Fatal(err)
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
}

// A corrupted record must not determine which backends are in sync.
func TestFileRegisterNoticesEveryChangedByte(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	r, err := raidstorage.OpenFileRegister(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	want := raidstorage.Membership{Epoch: 1, InSync: []string{"a"}, Reason: "r"}
	if err := r.CompareAndSet(t.Context(), want); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "membership.json")
	good, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for i := range good {
		bad := append([]byte(nil), good...)
		bad[i] ^= 1
		if err := os.WriteFile(path, bad, 0o644); err != nil {
			t.Fatal(err)
		}
		got, err := r.Load(t.Context())
		if _, ok := errors.AsType[*raidstorage.CorruptError](err); !ok && (err != nil || !cmp.Equal(got, want)) {
			t.Errorf("byte %d changed: got %+v, %v", i, got, err)
		}
	}
	for n := range good {
		if err := os.WriteFile(path, good[:n], 0o644); err != nil {
			t.Fatal(err)
		}
		got, err := r.Load(t.Context())
		if _, ok := errors.AsType[*raidstorage.CorruptError](err); !ok && (err != nil || !cmp.Equal(got, want)) {
			t.Errorf("cut to %d bytes: got %+v, %v, want *CorruptError", n, got, err)
		}
	}
}

// The state directory is private to its owner, but modes that an operator has set are kept.
func TestStateDirectoryIsForItsOwnerAlone(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "above", "state")
	mode := func(path string) fs.FileMode {
		t.Helper()
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		return info.Mode().Perm()
	}
	write := func(epoch uint64) {
		t.Helper()
		r, err := raidstorage.OpenFileRegister(dir)
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		if err := r.CompareAndSet(t.Context(), raidstorage.Membership{Epoch: epoch}); err != nil {
			t.Fatal(err)
		}
		if err := r.Note(t.Context(), raidstorage.Note{Epoch: epoch}); err != nil {
			t.Fatal(err)
		}
	}
	write(1)
	for path, want := range map[string]fs.FileMode{dir: 0o700, filepath.Dir(dir): 0o700, filepath.Join(dir, "lock"): 0o600,
		filepath.Join(dir, "membership.json"): 0o600, filepath.Join(dir, "acknowledged.json"): 0o600} {
		if got := mode(path); got != want {
			t.Errorf("%s has mode %v, want %v", path, got, want)
		}
	}
	if err := errors.Join(os.Chmod(dir, 0o750), os.Chmod(filepath.Join(dir, "membership.json"), 0o640)); err != nil {
		t.Fatal(err)
	}
	write(2)
	if d, f := mode(dir), mode(filepath.Join(dir, "membership.json")); d != 0o750 || f != 0o640 {
		t.Errorf("the modes have become %v and %v", d, f)
	}
}
