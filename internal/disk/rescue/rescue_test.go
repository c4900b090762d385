//go:build linux

package rescue

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestFileThatDoesNotFitIsMovedOnlyWhenClosed(t *testing.T) {
	path, data := filepath.Join(t.TempDir(), "Data.fs"), make([]byte, 2*chunkBytes+5)
	rand.Read(data)
	file, err := os.Create(path)
	if err = errors.Join(err, os.WriteFile(path, data, 0o600), os.Remove(path)); err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	var g Group
	f := g.NewFile()
	f.space = func(string) (int64, int64, error) { return chunkBytes, 1 << 30, nil }
	closed := make(chan struct{})
	f.Offer(Source{Path: path, Log: slog.New(slog.DiscardHandler), Closed: closed, Deleted: func() (*os.File, func()) { return file, func() {} }}, "")
	f.Save()
	g.Wait()
	if _, err := os.Stat(path + ".tr0"); err == nil {
		t.Fatal("the copy has filled the disk")
	}
	f.SaveOnClose()
	close(closed)
	g.Wait()
	if saved, err := os.ReadFile(path + ".tr0"); !bytes.Equal(saved, data) {
		t.Fatalf("the copy differs: %v", err)
	}
}

func TestSavedFileIsPrivateOutsideItsDirectory(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0o022))
	for name, c := range map[string]struct {
		remove func(dir string) error
		saved  string
		want   os.FileMode
	}{
		"file deleted":      {func(dir string) error { return os.Remove(dir + "/Data.fs") }, "var/Data.fs.tr0", 0o644},
		"directory deleted": {os.RemoveAll, "var-Data.fs.tr0", 0o600},
		"directory replaced": {func(dir string) error {
			return errors.Join(os.Mkdir(dir+".new", 0o755), os.RemoveAll(dir), os.Rename(dir+".new", dir))
		}, "var/Data.fs.tr0", 0o600},
	} {
		site := t.TempDir()
		path := filepath.Join(site, "var/Data.fs")
		testutil.Must(t, os.Mkdir(filepath.Dir(path), 0o700), os.WriteFile(path, make([]byte, 1000), 0o644))
		file, err := os.Open(path)
		testutil.Must(t, err)
		var g Group
		f := g.NewFile()
		f.space = func(string) (int64, int64, error) { return 1 << 30, 1 << 30, nil }
		f.Offer(Source{Path: path, Log: slog.New(slog.DiscardHandler), Deleted: func() (*os.File, func()) { return file, func() {} }}, "")
		testutil.Must(t, c.remove(filepath.Dir(path)))
		f.Save()
		testutil.Must(t, g.Wait(), file.Close())
		info, err := os.Stat(filepath.Join(site, c.saved))
		testutil.Must(t, err)
		if got := info.Mode().Perm(); got != c.want {
			t.Errorf("%s: the saved file has mode %v, want %v", name, got, c.want)
		}
	}
}

// Without rule O21: The move frees what it has copied, and a backup program that still reads the file stores zeros.
func TestSavingLeavesTheFileIntactForAnotherReader(t *testing.T) {
	const size = chunkBytes + 5
	for name, free := range map[string]int64{"only the reserve has space": size, "no space": size - 1} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				path, data := filepath.Join(t.TempDir(), "Data.fs"), bytes.Repeat([]byte{1}, size)
				file, err := os.Create(path)
				testutil.Must(t, err, os.WriteFile(path, data, 0o600))
				defer file.Close()
				backup, err := os.Open(path)
				testutil.Must(t, err, os.Remove(path))
				var g Group
				f := g.NewFile()
				f.space = func(string) (int64, int64, error) { return free, 1 << 30, nil }
				closed := make(chan struct{})
				close(closed)
				f.Offer(Source{Path: path, Log: slog.New(slog.DiscardHandler), Closed: closed, Deleted: func() (*os.File, func()) { return file, func() {} }}, "")
				f.SaveOnClose()
				if err := g.Wait(); (err == nil) != (free >= size) {
					t.Errorf("while the reader has the file: %v", err)
				}
				if left, _ := filepath.Glob(path + "*" + partSuffix); left != nil {
					t.Errorf("%v fills the disk", left)
				}
				if read, err := io.ReadAll(backup); !bytes.Equal(read, data) {
					t.Errorf("the reader has got other data: %v", err)
				}
				testutil.Must(t, backup.Close(), g.Wait())
				wantFile(t, path+".tr0", data)
			})
		})
	}
}

// A move that has freed a chunk needs every block of it again.
func TestSavingLeavesTheSpaceThatAnotherMoveHasFreed(t *testing.T) {
	path, data := filepath.Join(t.TempDir(), "Data.fs"), []byte("transactions")
	f := deletedOnSmallDisk(t, path, data)
	f.SaveOnClose()
	testutil.Must(t, f.group.Wait())
	wantFile(t, path+".tr0", data)
	if note, err := os.ReadFile(path + ".tr0" + savedlog.NoteSuffix); err != nil || len(note) > 0 {
		t.Errorf("the note %q takes a block that the original has not freed: %v", note, err)
	}
}

func TestOpenFileIsSavedOnASmallDisk(t *testing.T) {
	path, data := filepath.Join(t.TempDir(), "Data.fs"), []byte("transactions")
	f := deletedOnSmallDisk(t, path, data)
	f.Save()
	testutil.Must(t, f.group.Wait())
	wantFile(t, path+".tr0", data)
}

// deletedOnSmallDisk creates a deleted file on a disk whose free space is one chunk, and more than a twentieth.
func deletedOnSmallDisk(t *testing.T, path string, data []byte) *File {
	file, err := os.Create(path)
	testutil.Must(t, err, os.WriteFile(path, data, 0o600), os.Remove(path))
	t.Cleanup(func() { file.Close() })
	f := new(Group).NewFile()
	f.space = func(string) (int64, int64, error) { return chunkBytes, 6 * chunkBytes, nil }
	closed := make(chan struct{})
	close(closed)
	f.Offer(Source{Path: path, Log: slog.New(slog.DiscardHandler), Closed: closed, Deleted: func() (*os.File, func()) { return file, func() {} }}, "")
	return f
}

func TestFileThatCannotBeSavedIsKeptAndReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "db")
		var g Group
		var reported atomic.Bool
		data, start := deleted(t, &g, filepath.Join(dir, "Data.fs"), "", 100)
		testutil.Must(t, os.Remove(dir), os.WriteFile(dir, nil, 0o600)) // nothing can be created there
		start(func(err error) { reported.Store(err != nil) })
		if _, unsaved := errors.AsType[*UnsavedError](g.Wait()); !unsaved || !reported.Load() {
			t.Error("the failure is not reported")
		}
		testutil.Must(t, os.Remove(dir), g.Wait())
		if wantFile(t, dir+"-Data.fs.tr0", data); reported.Load() {
			t.Error("the failure is still reported")
		}
	})
}

// deleted creates a deleted file at path. start closes its storage.
func deleted(t *testing.T, g *Group, path, spare string, size int) (data []byte, start func(report func(error))) {
	data = make([]byte, size)
	rand.Read(data)
	testutil.Must(t, os.MkdirAll(filepath.Dir(path), 0o700))
	file, err := os.Create(path)
	testutil.Must(t, err, os.WriteFile(path, data, 0o600), file.Sync(), os.Remove(path))
	f := g.NewFile()
	closed, calls := make(chan struct{}), 0
	close(closed)
	f.Offer(Source{Path: path, Log: slog.New(slog.DiscardHandler), Closed: closed, Deleted: func() (*os.File, func()) {
		return file, func() {
			if calls++; calls == 2 { // the first only asks whether it is deleted
				file.Close()
			}
		}
	}}, spare)
	return data, func(report func(error)) {
		f.Report = report
		f.SaveOnClose()
	}
}

func wantFile(t *testing.T, path string, data []byte) {
	t.Helper()
	if saved, err := os.ReadFile(path); !bytes.Equal(saved, data) {
		t.Errorf("%s has %d bytes, and differs from the original of %d: %v", path, len(saved), len(data), err)
	}
	if note, err := savedlog.ReadNote(path); !note.Deleted {
		t.Errorf("the note of %s is %+v: %v", path, note, err)
	}
}
