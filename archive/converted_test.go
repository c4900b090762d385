package archive_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestBackupFollowsAConversionToPython3(t *testing.T) {
	withSite(t, func(s *site) {
		open := func(path string) *filestorage.Storage {
			db, err := filestorage.Open(s.Context(), path, filestorage.Options{Durability: filestorage.NoSync})
			s.ok(err)
			return db
		}
		path := filepath.Join(s.TempDir(), "Data.fs")
		for oid, python2 := range []bool{true, false, false} {
			pass(time.Minute)
			db, restored := open(path), open(filepath.Join(s.TempDir(), "Data.fs"))
			storagetest.Transact(s, db, storage.Meta{Python2: python2}, func(txn storage.Txn) error {
				return txn.Store(s.Context(), storage.OID(oid), 0, []byte(storagetest.Pickled("text")))
			})
			s.ok(s.sync(db, ""))
			_, err := s.open().Restore(s.Context(), restored, archive.Target{})
			if restored.Python2() != python2 {
				s.Errorf("commit %d: the restored file is marked as Python 2: %v", oid, !python2)
			}
			s.ok(errors.Join(err, db.Close(), restored.Close()))

			log, err := os.ReadFile(path)
			s.ok(err)
			copy(log, "FS30")
			s.ok(os.WriteFile(path, log, 0o600))
		}
		s.count("timelines", len(s.timelines()), 2)
		s.undecided()
	})
}
