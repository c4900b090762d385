//go:build interop && linux

package filestorage_test

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/disktest"
	"github.com/zeoraid/raidstorage/storage"
)

// Like NFS, FUSE keeps a deleted file under a hidden name while it is open, so BlobDir.old cannot be removed.
func TestDownloadOnFUSEOutlastsTwoPacks(t *testing.T) {
	dir := disktest.NewNetwork(t).Dir
	blobs := filepath.Join(dir, "blobs")
	s := openFor(t, filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: blobs})
	first := strings.Repeat("a small blob would be read at once", 10_000)
	download, err := s.OpenBlob(t.Context(), 1, putBlob(t, s, 1, first))
	if err != nil {
		t.Fatal(err)
	}
	for _, text := range []string{"second", "third"} {
		if err := s.Pack(t.Context(), storage.PackOptions{Through: putBlob(t, s, 1, text)}); err != nil {
			t.Errorf("pack after the %s revision: %v", text, err)
		}
		if current, old := countBlobs(t, blobs), countBlobs(t, blobs+".old"); current != 1 || old != 2 {
			t.Errorf("after the %s revision: %d blobs and %d old ones, want 1 and 2", text, current, old)
		}
	}
	if got, err := readAll(download, nil); got != first || err != nil {
		t.Errorf("the download has other contents: %d bytes (%v)", len(got), err)
	}
}
