package archive_test

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// restoresMarks checks which transactions of the latest state have the damage mark.
func (s *site) restoresMarks(want ...bool) {
	s.Helper()
	restored, err := s.restore(archive.Target{})
	s.ok(err)
	var got []bool
	for txn, err := range restored.Iterate(s.Context(), 0, storage.MaxTID) {
		s.ok(err)
		got = append(got, compare.IsDamaged(txn))
	}
	if !slices.Equal(got, want) {
		s.Errorf("damage marks: %v, want %v", got, want)
	}
}

// withFragileFile runs test on a file with two transactions. flip damages or repairs the second one, tid.
func withFragileFile(t *testing.T, test func(s *site, tid storage.TID, flip func())) {
	withSite(t, func(s *site) {
		path := filepath.Join(s.TempDir(), "Data.fs")
		db, err := filestorage.Open(s.Context(), path, filestorage.Options{})
		s.ok(err)
		s.Cleanup(func() { db.Close() })
		s.db, s.cfg.Retention, s.cfg.Interval = db, time.Hour, time.Minute
		s.commit(db, "first")
		test(s, storagetest.Commit(s, db, map[storage.OID]string{5: storagetest.Pickled("1000 coins")}), func() {
			data, err := os.ReadFile(path)
			s.ok(err)
			f, err := os.OpenFile(path, os.O_WRONLY, 0)
			s.ok(err)
			defer f.Close()
			at := bytes.Index(data, []byte("000 coins")) - 1
			_, err = f.WriteAt([]byte{data[at] ^ 8}, int64(at))
			s.ok(err)
		})
	})
}

func (s *site) offersIntact(ar *archive.Archiver, tid storage.TID, want bool) {
	s.Helper()
	if v, err := compare.FirstVersion(ar.Iterate(s.Context(), tid, tid)); err != nil || v == nil || v.Damaged == want {
		s.Errorf("a repair gets %+v (%v), want intact: %v", v, err, want)
	}
}

func TestBackupContinuesPastDamageAndFollowsItsRepair(t *testing.T) {
	withFragileFile(t, func(s *site, tid storage.TID, flip func()) {
		flip()
		s.ok(s.sync(s.db, "site"))
		s.commit(s.db, "later")
		ar, _ := s.run()
		pass(5 * time.Minute)
		s.alerts(ar, archive.AlertCorrupt)
		s.restoresMarks(false, true, false)
		s.offersIntact(ar, tid, false)

		flip()
		ar.Recheck()
		pass(time.Second)
		s.alerts(ar)
		s.restores(archive.Target{}, s.db)
		s.offersIntact(ar, tid, true)
	})
}
