package logfile_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func open(t *testing.T, contents string, wrap func(vfs.File) vfs.File) (*logfile.Log, *logfile.File) {
	path := filepath.Join(t.TempDir(), "Data.fs")
	must(t, os.WriteFile(path, []byte(contents), 0o600))
	l := logfile.New(path, false, func() time.Duration { return time.Minute })
	must(t, l.Lock(path))
	f, _, err := l.Open(logfile.OpenOptions{Wrap: wrap})
	must(t, err)
	t.Cleanup(func() { l.Wait(); must(t, l.Close()) })
	return l, f
}

func TestReaderFinishesOnAReplacedFile(t *testing.T) {
	l, old := open(t, "old", nil)
	old.Pin()
	next, err := l.NewReplacement(false, false)
	must(t, err)
	next.Append([]byte("now"))
	must(t, next.Flush(false))
	next.Patch(1, []byte("e"))
	must(t, next.Flush(false))
	_, err = next.Install()
	must(t, err)
	next.Close()
	must(t, old.Retire())

	b := make([]byte, 3)
	if _, err := old.ReadAt(b, 0); string(b) != "old" {
		t.Errorf("the reader got %q, %v", b, err)
	}
	old.Unpin()
	if _, err := old.ReadAt(b, 0); !errors.Is(err, os.ErrClosed) {
		t.Errorf("the old file still takes space: %v", err)
	}
	b, _ = os.ReadFile(l.RealPath())
	if named, err := l.AtPath(t.Context()); !named || string(b) != "new" {
		t.Errorf("the path has %q; AtPath: %v, %v", b, named, err)
	}
}

func TestSecondWriterIsRefusedEvenWithoutTheLockFile(t *testing.T) {
	l, _ := open(t, "data", nil)
	second := logfile.New(l.RealPath(), false, diskguard.NoTimeout)
	lockErr := second.Lock(l.RealPath())
	_, _, openErr := second.Open(logfile.OpenOptions{})
	if !errtype.Is[*logfile.LockedError](lockErr) || !errtype.Is[*logfile.LockedError](openErr) {
		t.Errorf("Lock: %v; Open: %v", lockErr, openErr)
	}
}

type hungFile struct {
	vfs.File
	thaw chan struct{}
}

func (f hungFile) ReadAt(b []byte, off int64) (int, error) {
	<-f.thaw
	return f.File.ReadAt(b, off)
}

func TestLoadReturnsFromAHungDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		thaw := make(chan struct{})
		defer close(thaw)
		_, f := open(t, "data", func(f vfs.File) vfs.File { return hungFile{f, thaw} })
		if _, err := f.Load(t.Context(), make([]byte, 4), 0); !errtype.Is[*diskguard.HungError](err) {
			t.Errorf("got %v", err)
		}
	})
}
