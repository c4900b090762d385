package filestorage_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// moveBehindLink moves what is at path elsewhere, and leaves a link to it, which is relative, as people make them.
func moveBehindLink(t testing.TB, path string) {
	t.Helper()
	elsewhere := filepath.Join(t.TempDir(), "moved")
	err := os.Rename(path, elsewhere)
	if err == nil {
		elsewhere, err = filepath.Rel(filepath.Dir(path), elsewhere)
	}
	if err == nil {
		err = os.Symlink(elsewhere, path)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// A part of the blobs was moved to another disk. Cutting off a transaction must not take the link away that leads there.
func TestBlobsBehindALinkStayWhenOneIsCutOff(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(testing.TB, string){"bushy": func(testing.TB, string) {}, "lawn": lawn} {
		path := filepath.Join(t.TempDir(), "Data.fs")
		prepare(t, path+".blobs")
		s := openBlobs(t, path, filestorage.Options{})
		first := putBlob(t, s, 0x01_02_03, "stays")
		folder, err := s.BlobFolder(0x01_02_03)
		if err != nil {
			t.Fatal(err)
		}
		other := storage.OID(0x01_05_06)
		if name == "lawn" {
			other = 0x01_02_03
		} else {
			folder = filepath.Dir(filepath.Dir(folder))
		}
		moveBehindLink(t, folder)
		last := putBlob(t, s, other, "goes")
		if err := s.TruncateAfter(t.Context(), first, last); err != nil {
			t.Fatal(err)
		}
		wantBlob(t, s, 0x01_02_03, first, "stays")
	}
}

// A blob that was moved to another disk is copied, not the link: that leads nowhere from the new directory.
func TestRecoverCopiesBlobsBehindLinks(t *testing.T) {
	t.Parallel()
	s, dir := tempBlobs(t, filestorage.Options{})
	tid, gone := putBlob(t, s, 1, "content"), putBlob(t, s, 2, "gone")
	for oid, tid := range map[storage.OID]storage.TID{1: tid, 2: gone} {
		path, err := s.BlobPath(t.Context(), oid, tid)
		if err != nil {
			t.Fatal(err)
		}
		moveBehindLink(t, path)
		if oid == 2 {
			if path, err = filepath.EvalSymlinks(path); err == nil {
				err = os.Remove(path)
			}
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	blobs := filepath.Join(t.TempDir(), "deeper", "fresh")
	mkdir(t, filepath.Dir(blobs))
	fresh, all, report, err := salvage(t, s.Name(), filestorage.InspectOptions{BlobDir: dir, FreshBlobDir: blobs})
	if err != nil || report.Blobs != 1 || len(all) != 1 || all[0].Kind != "blob" || all[0].OID != 2 {
		t.Errorf("%+v, %+v (%v)", all, report, err)
	}
	wantBlob(t, openFor(t, fresh, filestorage.Options{BlobDir: blobs}), 1, tid, "content")
}

// A site has moved a blob to another disk, and left a link. While that disk is not mounted the link is all there is of it.
func TestWhatIsCutOffKeepsALinkToADiskThatIsAway(t *testing.T) {
	t.Parallel()
	s, _ := tempBlobs(t, filestorage.Options{})
	first, last := putBlob(t, s, 1, "here"), putBlob(t, s, 2, "elsewhere")
	path, err := s.BlobPath(t.Context(), 2, last)
	if err != nil {
		t.Fatal(err)
	}
	away := filepath.Join(t.TempDir(), "not mounted", "blob")
	if err := errors.Join(os.Remove(path), os.Symlink(away, path), s.TruncateAfter(t.Context(), first, last)); err != nil {
		t.Fatal(err)
	}
	kept := 0
	err = filepath.WalkDir(s.Name()+".tr0.blobs", func(path string, _ fs.DirEntry, err error) error {
		if to, _ := os.Readlink(path); to == away {
			kept++
		}
		return err
	})
	if err != nil || kept != 1 {
		t.Errorf("%d links are kept, error %v", kept, err)
	}
}
