package filestorage_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/olddata"
	"github.com/zeoraid/raidstorage/storage"
)

func TestOldFilesEndAtTheNextPack(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		commit, earlier, later, dropOld, repeats, dryRun, stay bool
	}{
		"same time":                      {},
		"same time after a commit":       {commit: true},
		"earlier time":                   {earlier: true},
		"keeping turned off":             {commit: true, later: true, dropOld: true},
		"repetition":                     {repeats: true, stay: true},
		"repetition after a commit":      {commit: true, repeats: true, stay: true},
		"repetition, keeping turned off": {repeats: true, dropOld: true},
		"dry run":                        {commit: true, later: true, dryRun: true, stay: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			path, opts := filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs"), Durability: filestorage.NoSync}
			s := openFor(t, path, opts)
			next := storage.PackOptions{Through: rewriteBlobs(t, s)}
			err := errors.Join(s.Pack(t.Context(), next), s.Close())
			opts.PackDropOld = c.dropOld
			s = openFor(t, path, opts)
			if c.commit {
				if tid := putBlob(t, s, 1, "newest"); c.later {
					next.Through = tid
				}
			}
			if c.earlier {
				next.Through = 1
			}
			if c.dryRun {
				_, failed := s.EstimatePack(t.Context(), next)
				err = errors.Join(err, failed)
			} else {
				err = errors.Join(err, s.Pack(olddata.Repeating(t.Context(), c.repeats), next))
			}
			if err != nil {
				t.Fatal(err)
			}
			for _, old := range []string{path + ".old", path + ".old.sums", path + ".old.blobsums", opts.BlobDir + ".old"} {
				if _, err := os.Lstat(old); (err == nil) != c.stay {
					t.Errorf("%s: %v, want it to stay: %v", old, err, c.stay)
				}
			}
			if c.stay && countBlobs(t, opts.BlobDir+".old") != 6 {
				t.Error("the old blobs are incomplete")
			}
		})
	}
}
