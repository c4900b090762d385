//go:build long

package archive_test

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
)

// Without rule B19: A machine returns from last night's image, looks healthy, and today's commits expire.
func TestLostCommitsAreReportedAndKeptUntilAnOperatorDecides(t *testing.T) {
	withSite(t, func(s *site) {
		s.cfg.Retention = 4 * time.Hour
		image, run := s.revert()
		for term := range uint64(3) { // neither a failover, nor a pack, nor a forced start for another reason decides
			ar, stop := s.start(archive.Source{Storage: image, ID: "site", Term: term + 1})
			s.alerts(ar, archive.AlertWentBack)
			s.markForced(image)
			last := s.commit(image, "later", "another blob")
			pass(time.Hour)
			s.pack(image, last)
			pass(3 * s.cfg.Retention)
			s.alerts(ar, archive.AlertWentBack)
			if got := ar.Status().UndecidedRun; got != run {
				s.Fatalf("the status offers run %q, want %q", got, run)
			}
			s.ok(stop())
		}
		s.restores(archive.Target{Run: run}, s.db)

		ar, _ := s.start(archive.Source{Storage: image, ID: "site", Term: 4})
		s.ok(s.open().Adopt(s.Context(), ""))
		pass(time.Minute)
		s.alerts(ar)
		pass(3 * s.cfg.Retention)
		s.count("timelines", len(s.timelines()), 1)
	})
}
