package portablefs

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestOpenFilesCanBeRemoved(t *testing.T) {
	t.Parallel()
	for _, asOnWindows := range []bool{false, true} {
		f, err := CreateTemp(t.TempDir(), "test-*")
		testutil.Must(t, err)
		if asOnWindows {
			f, err = reopenInRoot(f)
			testutil.Must(t, err)
		}
		defer f.Close()
		reader, err := Open(f.Name())
		testutil.Must(t, err)
		defer reader.Close()
		testutil.Must(t, os.Remove(f.Name()))
		_, err = f.WriteString("content")
		testutil.Must(t, err)
		if got, err := io.ReadAll(reader); string(got) != "content" || err != nil {
			t.Errorf("read %q, %v from the removed file", got, err)
		}
	}
}

func TestLockIsExclusiveAndAdvisory(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "lock")
	testutil.Must(t, os.WriteFile(path, []byte("pid"), 0o600))
	var files [2]*os.File
	for i := range files {
		f, err := os.OpenFile(path, os.O_RDWR, 0)
		testutil.Must(t, err)
		defer f.Close()
		files[i] = f
	}
	testutil.Must(t, TryLock(files[0]))
	if err := TryLock(files[1]); !errors.Is(err, ErrLocked) {
		t.Errorf("second lock: %v, want ErrLocked", err)
	}
	if got, err := io.ReadAll(files[1]); string(got) != "pid" || err != nil {
		t.Errorf("read %q, %v from the locked file", got, err)
	}
	testutil.Must(t, Unlock(files[0]))
	testutil.Must(t, TryLock(files[1]))
}

func TestSyncDir(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	testutil.Must(t, SyncDir(dir))
	if err := SyncDir(filepath.Join(dir, "missing")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("missing directory: %v, want fs.ErrNotExist", err)
	}
}
