//go:build long && linux

package transfer

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/testkit/fsynctest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A file that looked complete without its marker would be resynced, which undoes the restore (rule O4).
func TestCopyIsDurableBeforeItsNameAndItsNameBeforeThePartialFileGoes(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		dir := t.TempDir()
		job := newJob(file(t.TempDir(), "db"), file(dir, "copy"))
		db := create(t, job.Source)
		job.At.TID = storagetest.Transact(t, db, storage.Meta{}, func(txn storage.Txn) error {
			return storage.StoreBlob(t.Context(), txn, 1, 0, []byte("cZODB.blob\nBlob\nq\x00.N."), strings.NewReader("contents"))
		})
		storagetest.Commit(t, db, map[storage.OID]string{2: storagetest.Pickled("later")})
		disk.Watch(dir)
		_, err := Run(t.Context(), job)
		testutil.Must(t, err)
		disk.WantOrder("write copy.fs.restored", "create copy.fs", "remove copy.fs.partial")
		disk.WantOrder("create copy.fs.restored", "create copy.fs")
		disk.WantDurable()
	})
}

// A resumed copy relies on these notes to know what the partial file lacks.
func TestNotesOfAPartialFileAreDurable(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		dir := t.TempDir()
		c := &copier{unfinished: &newFile{path: filepath.Join(dir, "copy.fs"), blobDir: filepath.Join(dir, "blobs")}}
		testutil.Must(t, os.Mkdir(c.unfinished.blobDir, 0o700))
		disk.Watch(dir)
		testutil.Must(t, c.unfinished.noteMissing(compare.BlobID{OID: 1, TID: 1}))
		disk.WantDurable()
		for _, c.NoBlobs = range []bool{true, false} {
			disk.Watch(dir)
			testutil.Must(t, c.checkSameOmission(0))
			disk.WantDurable()
		}
	})
}
