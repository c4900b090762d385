//go:build long

package archive_test

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
)

// To the resumed server, its own later run looks like that of a clone.
func TestServerThatResumesFromBeforeARestartReportsAndKeepsTheLaterCommits(t *testing.T) {
	withSite(t, func(s *site) {
		s.cfg.Retention = 2 * time.Hour
		future := s.clone(s.commit(s.db, "yesterday"))
		ar, stop := s.run()
		pass(time.Hour)
		s.commit(future, "today", "new blob")
		s.ok(s.sync(future, "site"))
		run := s.timelines()[0].Run
		pass(2 * time.Minute)
		s.alerts(ar, archive.AlertClones)
		s.commit(s.db, "unaware")
		pass(3 * s.cfg.Retention)
		s.alerts(ar, archive.AlertClones)
		s.ok(stop())
		s.run()
		s.undecided(run)
		s.restores(archive.Target{Run: run}, future)
	})
}
