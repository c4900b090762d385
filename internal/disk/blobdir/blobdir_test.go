package blobdir_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
)

// The expected paths are from Python's FilesystemHelper(dir, layout).getBlobFilename(p64(oid),
// p64(tid)).
func TestFilesAreWherePythonPutsThem(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ layout, want string }{
		{blobdir.Bushy, "0x00/0x00/0x00/0x00/0x00/0x00/0x01/0x2a/0x03f1.blob"}, {blobdir.Lawn, "0x012a/0x03f1.blob"},
	} {
		if got := filepath.ToSlash(blobdir.File(c.layout, 0x12a, 0x3f1)); got != c.want {
			t.Errorf("%s: %s, want %s", c.layout, got, c.want)
		}
	}
	if got := blobdir.File(blobdir.Lawn, 0, 1<<56); filepath.ToSlash(got) != "0x00/0x0100000000000000.blob" {
		t.Errorf("%s", got)
	}
}

// The marker is a hidden file: a copy made with "cp blobs/*" has none.
func TestLayoutIsDetectedWithoutItsMarker(t *testing.T) {
	t.Parallel()
	for _, layout := range []string{blobdir.Bushy, blobdir.Lawn} {
		dir := t.TempDir()
		if err := os.MkdirAll(filepath.Join(dir, blobdir.Folder(layout, 0x12a)), 0o700); err != nil {
			t.Fatal(err)
		}
		if got, marked, err := blobdir.LayoutOf(dir); got != layout || marked || err != nil {
			t.Errorf("%s: %s, marked: %v, %v", layout, got, marked, err)
		}
	}
}
