//go:build long

package archive_test

import (
	"maps"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storage"
)

// resume gives the archive of a running server the future that a snapshot of its memory lacks. It returns the
// database of that future. The segments are written in a copy of the store, and renamed into the server's run.
func (s *site) resume(ar *archive.Archiver) (future storage.Storage) {
	twin := *s
	twin.store, twin.db = &memStore{objects: s.store.snapshot()}, s.clone(storage.MaxTID)
	other, stop := twin.run()
	for range 3 {
		twin.commit(twin.db, "today", "new blob")
		pass(time.Minute)
	}
	from, to := "log/"+other.Status().Run, "log/"+ar.Status().Run
	s.ok(stop())
	stored, later := twin.store.snapshot(), make(map[string]memObject)
	for _, key := range twin.store.keys(from) {
		later[to+key[len(from):]] = stored[key]
	}
	for _, key := range twin.store.keys("blobs/") {
		later[key] = stored[key]
	}
	s.store.mu.Lock()
	defer s.store.mu.Unlock()
	maps.Copy(s.store.objects, later)
	return twin.db
}

// A machine resumes from last night's snapshot of its memory. Its next segment would span today's
// commits without having them, and an hour later they would be deleted as merged.
func TestResumedServerReportsAndKeepsTheLaterCommits(t *testing.T) {
	for name, c := range map[string]struct{ commits, forced bool }{
		"idle": {}, "busy": {commits: true}, "started by a restore": {commits: true, forced: true},
	} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(s *site) {
				s.cfg.Retention = 2 * time.Hour
				s.commit(s.db, "first")
				ar, _ := s.start(archive.Source{Storage: s.db, ID: "site", Forced: c.forced})
				s.commit(s.db, "yesterday", "old blob")
				pass(time.Hour)
				run, future := ar.Status().Run, s.resume(ar)
				if c.commits {
					s.commit(s.db, "unaware")
				}
				pass(2 * time.Minute)
				early := ar.Status().UndecidedRun
				pass(3 * s.cfg.Retention)
				s.restores(archive.Target{Run: run}, future)
				s.restores(archive.Target{}, s.db)
				if s.alerts(ar, archive.AlertWentBack); early != run {
					s.Errorf("after two minutes, the status offers run %q, want %q", early, run)
				}
			})
		})
	}
}
