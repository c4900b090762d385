//go:build long

package archive_test

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
)

// Without rule O7: A command that is pasted on a staging copy makes its test data the latest backup,
// and production is no longer archived. A server that was only stopped returns beside its automatic
// replacement, and clients commit to both.
func TestAdoptionLeavesARunningOwnerItsArchive(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "page")
		production, stop := s.run()
		pass(5 * time.Hour) // upkeep has become rare
		s.adopt()
		_, staging, _ := s.staging("staging")
		pass(2 * time.Minute)
		s.alerts(production)
		s.advisesAdoption(staging, false)

		// The copy gets neither that adoption at the next outage, nor the one for a replacement.
		s.ok(stop())
		pass(time.Hour)
		s.adopt()
		pass(time.Hour)
		s.restores(archive.Target{}, s.db)
		replacement, _, stop := s.staging("replacement")
		pass(time.Minute)
		s.ok(stop())
		s.restores(archive.Target{}, replacement)
	})
}

func TestReplacedOwnerGetsItsArchiveBackOnlyFromAStoppedSuccessor(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "page")
		s.ok(s.sync(s.db, "site"))
		s.adopt()
		successor, _, stop := s.staging("successor")
		pass(time.Minute)
		former, _ := s.run()
		s.advisesAdoption(former, true)
		s.adopt()
		pass(time.Hour)
		s.restores(archive.Target{}, successor)
		s.ok(stop())
		s.adopt()
		pass(2 * time.Minute)
		s.alerts(former)
		s.restores(archive.Target{}, s.db)
	})
}
