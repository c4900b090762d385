//go:build long

package archive_test

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
)

func TestSegmentsMergedAfterABaseExpireWithTheEarlierBase(t *testing.T) {
	withSite(t, func(s *site) {
		s.cfg.Retention = 4 * time.Hour
		s.commit(s.db, "base")
		s.ok(s.sync(s.db, "site"))
		pass(5 * time.Hour)
		ar := s.archiver()
		for _, text := range []string{"packed away", "current"} {
			s.commit(s.db, text, text)
			s.ok(ar.Sync(s.Context(), archive.Source{Storage: s.db, ID: "site"}))
		}
		s.pack(s.db, ar.Status().Archived)
		s.run()
		pass(day)
		s.count("bases", len(s.store.keys("manifest")), 1)
		s.count("blobs", len(s.store.keys("blobs/")), 1)
		s.restores(archive.Target{}, s.db)
	})
}
