//go:build unix

package fileproc_test

// These tests of archive.Dir are here because only this package can intercept its calls to the file system.

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/disk/fileproc"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// failingStore returns a store in dir/archive. One kind of call fails for the paths below dir that match pattern.
func failingStore(t *testing.T, dir, call, pattern string, errno syscall.Errno) archive.Store {
	return newStore(fileproc.Intercepted(t, func(name, path string) syscall.Errno {
		if matches, _ := filepath.Match(filepath.Join(dir, pattern), path); matches && name == call {
			return errno
		}
		return 0
	}), filepath.Join(dir, "archive"))
}

// dirWithObject returns a directory with an archive that has the object log/run/old.
func dirWithObject(t *testing.T) string {
	dir := t.TempDir()
	store := archive.Dir(filepath.Join(dir, "archive"))
	if err := errors.Join(putText(t, store, "archive.json", "{}"), putText(t, store, "log/run/old", "old")); err != nil {
		t.Fatal(err)
	}
	return dir
}

func putText(t *testing.T, store archive.Store, key, text string) error {
	return store.Put(t.Context(), key, strings.NewReader(text), int64(len(text)))
}

func TestUploadFailsUnlessItsFileAndEachDirectoryAreDurable(t *testing.T) {
	for _, c := range []struct{ key, unsynced string }{
		{"log/run/new", "archive/.tmp/*"},
		{"log/run/new", "archive/log/run"},
		{"log/run/new", "archive/log"},
		{"log/run/new", "archive"},
		{"log/run/old", "archive/log/run"}, // an earlier attempt may have ended before the sync
		{"archive.json", "."},
	} {
		store := failingStore(t, dirWithObject(t), "sync", c.unsynced, syscall.EIO)
		if err := putText(t, store, c.key, "text"); !errors.Is(err, syscall.EIO) {
			t.Errorf("without a sync of %s, the upload of %s returns %v", c.unsynced, c.key, err)
		}
	}
}

func TestObjectGetsItsNameOnlyOnceItIsDurable(t *testing.T) {
	store := failingStore(t, dirWithObject(t), "sync", "archive/.tmp/*", syscall.EIO)
	_ = putText(t, store, "log/run/new", "new")
	if _, err := store.Get(t.Context(), "log/run/new"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Get = %v", err)
	}
}

func TestFileSystemWithoutHardLinksOverwritesNoObject(t *testing.T) {
	dir := dirWithObject(t)
	store := failingStore(t, dir, "link", "archive/.tmp/*", syscall.EPERM)
	for name, want := range map[string]error{"old": fs.ErrExist, "new": nil} {
		err := putText(t, store, "log/run/"+name, "new")
		if data, _ := os.ReadFile(filepath.Join(dir, "archive/log/run", name)); !errors.Is(err, want) || string(data) != name {
			t.Errorf("the %s object has %q after the result %v", name, data, err)
		}
	}
}

// An incomplete listing would shorten a restore, and let expiry delete blobs that are in use.
func TestUnreadableDirectoryFailsTheListing(t *testing.T) {
	for _, call := range []string{"list", "stat"} {
		var last error
		for _, last = range failingStore(t, dirWithObject(t), call, "archive/log/run", syscall.EIO).List(t.Context(), "log/") {
		}
		if !errors.Is(last, syscall.EIO) {
			t.Errorf("after a failed %s, the listing ends with %v", call, last)
		}
	}
}

// Recorded damage causes a new base, and a blob that counts as corrupt is deleted before its replacement is stored.
func TestReadErrorIsDamageOnlyIfItIsConfinedToTheObject(t *testing.T) {
	db, dir := memstorage.New("db"), t.TempDir()
	defer db.Close()
	storagetest.Commit(t, db, map[storage.OID]string{0: storagetest.Pickled("root")})
	_, initErr := archive.Init(t.Context(), archive.Dir(dir), archive.Options{})
	ar, err := archive.NewArchiver(archive.Dir(dir), archive.Config{})
	if err := errors.Join(initErr, err, ar.Sync(t.Context(), archive.Source{Storage: db})); err != nil {
		t.Fatal(err)
	}
	// The disk fails from the first read of a segment on. reads counts those of any file since then.
	for name, c := range map[string]struct {
		fails   func(reads int, isSegment bool) bool
		damaged bool
	}{
		"bad sector":             {func(_ int, isSegment bool) bool { return isSegment }, true},
		"lost disk":              {func(int, bool) bool { return true }, false},
		"one failure":            {func(reads int, _ bool) bool { return reads == 1 }, false},
		"disk returns, and goes": {func(reads int, _ bool) bool { return reads != 2 }, false},
		"disk returns late":      {func(reads int, isSegment bool) bool { return reads <= 3 || isSegment }, false},
	} {
		reads := 0
		a, err := archive.Open(t.Context(), newStore(fileproc.Intercepted(t, func(call, path string) syscall.Errno {
			isSegment := strings.HasSuffix(path, ".tar.zst")
			if call == "read" && (isSegment || reads > 0) {
				if reads++; c.fails(reads, isSegment) {
					return syscall.EIO
				}
			}
			return 0
		}), dir), archive.Options{})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := a.Restore(t.Context(), memstorage.New("copy"), archive.Target{}); err == nil || errors.Is(err, archive.ErrDamaged) != c.damaged {
			t.Errorf("%s: Restore = %v", name, err)
		}
	}
}
