package osfile

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestSyncWithoutAThread(t *testing.T) {
	t.Parallel()
	f, err := os.Create(filepath.Join(t.TempDir(), "file"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	s := new(Syncer)
	defer s.Close()
	for range 3 {
		if _, err := f.WriteString("x"); err != nil {
			t.Fatal(err)
		}
		if err := s.Sync(f); err != nil {
			t.Error(err)
		}
	}
	if s.queue == 0 {
		t.Error("a thread waits for the disk, although Linux can do it without")
	}
	r, w, err := os.Pipe() // a pipe rejects fsync, like a file system without support for it
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	defer w.Close()
	if err := s.Sync(w); !errors.Is(err, syscall.EINVAL) {
		t.Errorf("a sync of a pipe ended with %v", err)
	}
	if err := s.Sync(f); err != nil {
		t.Error(err)
	}
}
