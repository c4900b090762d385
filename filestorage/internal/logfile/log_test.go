package logfile_test

import (
	"bytes"
	"errors"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func open(t *testing.T, contents string, wrap func(vfs.File) vfs.File) (*logfile.Log, *logfile.File) {
	path := filepath.Join(t.TempDir(), "Data.fs")
	testutil.Must(t, os.WriteFile(path, []byte(contents), 0o600))
	l := logfile.New(path, false, func() time.Duration { return time.Minute })
	testutil.Must(t, l.Lock(path))
	f, _, err := l.Open(logfile.OpenOptions{Wrap: wrap})
	testutil.Must(t, err)
	t.Cleanup(func() { l.Wait(); testutil.Must(t, l.Close()) })
	return l, f
}

// writeCounter counts the writes to the file that it creates.
type writeCounter struct {
	vfs.FS
	vfs.File
	unaligned int
}

func (c *writeCounter) Create(path string) (_ vfs.File, err error) {
	c.File, err = c.FS.Create(path)
	return c, err
}

func (c *writeCounter) WriteAt(b []byte, off int64) (int, error) {
	if off%logfile.BlockSize != 0 {
		c.unaligned++
	}
	return c.File.WriteAt(b, off)
}

func TestReplacementHasItsPatchesAndSums(t *testing.T) {
	const small = 8 << 10
	for _, longest := range []int{small, 700 << 10} {
		l, _ := open(t, "old", nil)
		writes := &writeCounter{FS: l.FS}
		l.FS = writes
		next, err := l.NewReplacement(t.Context, false, false)
		testutil.Must(t, err)
		defer next.Close()
		source := rand.NewChaCha8([32]byte{})
		var want []byte
		for random := rand.New(source); len(want) < 4<<20; {
			b := make([]byte, 1+random.IntN(longest))
			source.Read(b)
			header := random.IntN(len(b))
			next.Append(make([]byte, header))
			next.BeginSum()
			next.Append(b[header:])
			if next.EndSum() != crc32.Checksum(b[header:], crc32.MakeTable(crc32.Castagnoli)) {
				t.Fatalf("wrong checksum for the transaction at %d", len(want))
			}
			next.Patch(int64(len(want)), b[:header])
			if want = append(want, b...); len(b) > 600<<10 {
				testutil.Must(t, next.Flush(false))
			}
		}
		testutil.Must(t, next.Flush(false))
		f, err := next.Install()
		testutil.Must(t, err)
		got, err := os.ReadFile(l.RealPath())
		testutil.Must(t, err)
		if c := f.Coverage(); !bytes.Equal(got, want) || len(f.Failing(got, 0)) > 0 || c.Covered != c.Bytes {
			t.Errorf("transactions of up to %d bytes: wrong contents or block sums; coverage %+v", longest, c)
		}
		if longest == small && writes.unaligned > 0 {
			t.Errorf("small transactions took %d unaligned writes", writes.unaligned)
		}
	}
}

func TestReaderFinishesOnAReplacedFile(t *testing.T) {
	l, old := open(t, "old", nil)
	old.Pin()
	next, err := l.NewReplacement(t.Context, false, false)
	testutil.Must(t, err)
	next.Append([]byte("now"))
	testutil.Must(t, next.Flush(false))
	next.Patch(1, []byte("e"))
	testutil.Must(t, next.Flush(false))
	_, err = next.Install()
	testutil.Must(t, err)
	next.Close()
	testutil.Must(t, old.Retire())

	b := make([]byte, 3)
	if _, err := old.ReadAt(b, 0); string(b) != "old" {
		t.Errorf("the reader got %q, %v", b, err)
	}
	old.Unpin()
	testutil.Eventually(t, time.Minute, time.Millisecond, "the old file to be closed", func() bool {
		_, err := old.ReadAt(b, 0)
		return errors.Is(err, os.ErrClosed)
	})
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
