package filestorage_test

import (
	"context"
	"io/fs"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// unreadablePage ends each read before one page, as the kernel does.
type unreadablePage struct {
	filestorage.File
	path string
	at   int64
}

func (f unreadablePage) ReadAt(b []byte, off int64) (int, error) {
	if off >= f.at+4096 || off+int64(len(b)) <= f.at {
		return f.File.ReadAt(b, off)
	}
	n, _ := f.File.ReadAt(b[:max(0, f.at-off)], off)
	return n, &fs.PathError{Op: "read", Path: f.path, Err: syscall.EIO}
}

func TestFirstStartNamesABadSectorAndItsRemedy(t *testing.T) {
	t.Parallel()
	s := unindexed(t)
	for oid := range storage.OID(20) {
		put(t, s, oid, strings.Repeat("x", 1000))
	}
	path := fileWith(t, read(t, s.Name()))
	open := func(ctx context.Context) (storage.Storage, error) {
		return filestorage.OpenWith(ctx, path, filestorage.Options{}, func(f filestorage.File) filestorage.File { return unreadablePage{f, path, 8192} })
	}
	synctest.Test(t, func(t *testing.T) { // the mirror retries until its timeout
		_, err := raidstorage.Open(t.Context(), raidstorage.Config{Membership: &raidstorage.MemoryRegister{}, Backends: []storage.Backend{{Name: "a", Open: open}}})
		for _, want := range []string{"near offset 8", "zeoraid fs recover " + path} {
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want an error with %q", err, want)
			}
		}
	})
}
