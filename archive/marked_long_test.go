//go:build long

package archive_test

import (
	"os"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

func TestDamageNeverDisplacesTheArchivedVersion(t *testing.T) {
	for name, overtaken := range map[string]bool{"routine base": false, "new timeline": true} {
		t.Run(name, func(t *testing.T) {
			withFragileFile(t, func(s *site, tid storage.TID, flip func()) {
				s.ok(s.sync(s.db, "site"))
				flip()
				last := s.commit(s.db, "later")
				if !overtaken {
					s.ok(s.sync(s.db, "site"))
					_, err := s.open().Verify(s.Context(), archive.VerifyOptions{Source: s.db})
					s.ok(err)
				}
				s.forgetBlockSums() // they would refuse the pack
				s.ok(s.db.(storage.Packer).Pack(s.Context(), storage.PackOptions{Through: last}))
				ar, _ := s.run()
				pass(3 * time.Hour)
				s.alerts(ar, archive.AlertCorrupt)
				if s.offersIntact(ar, tid, true); overtaken {
					s.restoresMarks(true, false)
				} else {
					s.restoresMarks(false, false, false)
				}
			})
		})
	}
}

// forgetBlockSums reopens the site's file without its block sums, so that only its transactions' checksums show damage.
func (s *site) forgetBlockSums() {
	path := s.db.Name()
	s.ok(s.db.Close())
	s.ok(os.Remove(path + ".sums"))
	db, err := filestorage.Open(s.Context(), path, filestorage.Options{})
	s.ok(err)
	s.Cleanup(func() { db.Close() })
	s.db = db
}
