package archive_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

const rotten = "personal dXta"

func (s *site) reportsMarks(want ...storage.TID) {
	s.Helper()
	if r, err := s.open().Verify(s.Context(), archive.VerifyOptions{}); err != nil || !slices.Equal(r.Marked, want) {
		s.Fatalf("Verify = %+v, %v; want the marks %v", r, err, want)
	}
}

// archiveRotten damages the blob on the named backends, and then makes a first backup.
func (s *backedUp) archiveRotten(backends string) {
	s.Helper()
	s.ar.Store(nil)
	s.ok(s.stop())
	s.replace(backends, rotten)
	s.store = newSite(s.T, archive.Options{}).store
	ar, _ := s.run()
	s.ar.Store(ar)
	pass(time.Second)
	s.alerts(ar, archive.AlertCorrupt)
	s.reportsMarks(s.tid)
}

// Without rule B22: A damaged blob is archived as if it were intact, and the restored server gives it new sums.
func TestDamagedBlobStaysKnownUntilItIsAccepted(t *testing.T) {
	withBackedUp(t, "ab", func(s *backedUp) {
		s.archiveRotten("ab")
		dir := s.TempDir()
		file, err := filestorage.Open(s.Context(), dir+"/Data.fs", filestorage.Options{BlobDir: dir + "/blobs"})
		s.ok(err)
		defer file.Close()
		_, err = s.open().Restore(s.Context(), file, archive.Target{})
		s.ok(err)
		if _, err := mirrorfixture.ReadBlob(file.OpenBlob(heal.ForCopy(s.Context()), 0, s.tid)); heal.DamageOf(err) == nil {
			s.Errorf("the restored blob ends with %v", err)
		}
		s.compare(false, 2) // the archive does not vouch for it
		s.compare(true, 0)
		s.alerts(s.ar.Load())
		s.reportsMarks()
		s.restoresBlob(s.tid, rotten)
	})
}

func TestBackendWithoutSumsClearsAMarkOnlyByAcceptance(t *testing.T) {
	withBackedUp(t, "a", func(s *backedUp) {
		s.archiveRotten("a")
		s.ok(s.m.Add(s.Context(), memstorage.Backend("b")))
		pass(time.Minute)
		s.ok(s.m.Remove(s.Context(), "a"))
		s.compare(false, 0)
		s.ar.Load().Recheck()
		pass(time.Second)
		s.alerts(s.ar.Load(), archive.AlertCorrupt)
		s.reportsMarks(s.tid)
		s.count("bases", s.bases(), 1)

		s.compare(true, 0)
		s.alerts(s.ar.Load())
		s.reportsMarks()
	})
}

func TestMarkIsClearedIfOnlyTheBackendsHaveAcceptedTheBlob(t *testing.T) {
	withBackedUp(t, "ab", func(s *backedUp) {
		s.archiveRotten("ab")
		ar := s.ar.Swap(nil)
		s.compare(true, 0)
		ar.Recheck()
		pass(time.Second)
		s.alerts(ar)
		s.reportsMarks()
	})
}

func TestRottenBlobDoesNotPreventTheFirstBackupOfADegradedMirror(t *testing.T) {
	withBackedUp(t, "ab", func(s *backedUp) {
		s.ok(s.m.Disable(s.Context(), "b", "failed"))
		s.archiveRotten("a")
		s.replace("a", original)
		s.compare(false, 0)
		pass(time.Second)
		s.alerts(s.ar.Load())
		s.reportsMarks()
		s.restoresBlob(s.tid, original)
	})
}

func TestLargeDamagedBlobInTheLogIsReplacedAfterItsRepair(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "first")
		m := newFickleMirror(s.db)
		ar, _ := s.start(m.source())
		m.setBlobs(strings.Repeat("x", 9<<20) + failsSums)
		tid := s.storeBlob("contract")
		pass(10 * time.Second)
		s.alerts(ar, archive.AlertCorrupt)
		m.setBlobs("contract")
		ar.Recheck()
		pass(time.Second)
		s.alerts(ar)
		s.restoresBlob(tid, "contract")
	})
}

func TestUpgradeMarksADamagedBlobThatWasArchivedAsIntact(t *testing.T) {
	withSite(t, func(s *site) {
		tid, m := s.storeBlob(rotten), newFickleMirror(s.db, s.db)
		s.ok(s.sync(m, "site"))
		s.asReleased()
		m.setBlobs(rotten, rotten+failsSums)
		ar, _ := s.start(m.source())
		pass(time.Hour)
		s.alerts(ar, archive.AlertCorrupt)
		s.reportsMarks(tid)
		s.count("bases", len(s.store.keys("manifest")), 2)
	})
}

func TestBadSectorInABlobWithoutSumsDoesNotPreventTheFirstBackup(t *testing.T) {
	withSite(t, func(s *site) {
		s.storeBlob("contract")
		m := newFickleMirror(s.db)
		m.setBlobs(badSector)
		ar, _ := s.start(m.source())
		ar.Recheck()
		pass(time.Minute)
		s.alerts(ar, archive.AlertLostBlobs)
		s.count("bases", len(s.store.keys("manifest")), 1)
	})
}
