package filestorage_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/blobdir"
	"github.com/zeoraid/raidstorage/storage"
)

func TestBlobsAreServedDespiteAWrongLayoutMarker(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		layout, marker, want string
		mixed                bool // a blob was written under the wrong marker
	}{
		{"bushy", "lawn", "bushy", false}, {"lawn", "bushy", "lawn", false}, {"bushy", "", "bushy", false}, {"lawn", "", "lawn", false},
		{"bushy", "lawn", "lawn", true}, {"lawn", "bushy", "bushy", true},
	} {
		path := filepath.Join(t.TempDir(), "Data.fs")
		dir := path + ".blobs"
		marker := filepath.Join(dir, blobdir.Marker)
		mkdir(t, dir)
		write(t, marker, []byte(c.layout))
		s := openBlobs(t, path, filestorage.Options{Durability: filestorage.NoSync})
		tids := []storage.TID{putBlob(t, s, 0, "blob"), putBlob(t, s, 1, "blob"), putBlob(t, s, 2, "blob")}
		if err := errors.Join(s.Close(), os.Remove(marker), os.Remove(filepath.Join(dir, ".raidstorage-id"))); err != nil {
			t.Fatal(err)
		}
		if c.marker != "" {
			write(t, marker, []byte(c.marker))
		}
		if c.mixed {
			to := filepath.Join(dir, blobdir.File(c.marker, 2, tids[2]))
			mkdir(t, filepath.Dir(to))
			rename(t, filepath.Join(dir, blobdir.File(c.layout, 2, tids[2])), to)
		}
		for _, readOnly := range []bool{!c.mixed, false} {
			s := openBlobs(t, path, filestorage.Options{ReadOnly: readOnly})
			for oid, tid := range tids {
				wantBlob(t, s, storage.OID(oid), tid, "blob")
			}
			if err := errors.Join(s.Check(t.Context()), s.Close()); err != nil {
				t.Errorf("%+v: %v", c, err)
			}
		}
		if got, n := string(read(t, marker)), countBlobs(t, dir); got != c.want || n != 3 {
			t.Errorf("%+v: marker %q, %d blobs", c, got, n)
		}
	}
}
