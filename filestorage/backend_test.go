package filestorage_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
)

func TestBackendCreatesNothingThatMustExist(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path, blobs := filepath.Join(dir, "Data.fs"), filepath.Join(dir, "blobs")
	b := filestorage.Backend("one", path, filestorage.Options{BlobDir: blobs})
	if want := "file " + path + " with blobs in " + blobs; b.Name != "one" || b.Identity != want || b.Place != path {
		t.Errorf("got backend %+v, want identity %q", b, want)
	}
	open := func(mustExist bool) error {
		s, err := b.Open(opening.ForMirror(t.Context(), mustExist, func() {}))
		if err != nil {
			return err
		}
		return s.Close()
	}
	if err := open(true); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("opening a missing file returned %v", err)
	}
	if err := errors.Join(open(false), open(true), os.RemoveAll(blobs)); err != nil {
		t.Fatal(err)
	}
	if err := open(true); err == nil || !strings.Contains(err.Error(), "mount its disk") {
		t.Errorf("opening without the blob directory returned %v", err)
	}
	if _, err := os.Stat(blobs); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the blob directory was created: %v", err)
	}
}

func TestBackendIdentityKeepsARelativePath(t *testing.T) {
	t.Parallel()
	b := filestorage.Backend("one", "./var/Data.fs", filestorage.Options{})
	if b.Identity != "file var/Data.fs" || !filepath.IsAbs(b.Place) {
		t.Errorf("got identity %q and place %q", b.Identity, b.Place)
	}
}
