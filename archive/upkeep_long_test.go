//go:build long

package archive_test

import (
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storage"
)

func TestDataLeavesTheArchiveAfterAPackToTheSameTime(t *testing.T) {
	withSite(t, func(s *site) {
		s.cfg.Retention = 2 * time.Hour
		s.run()
		s.packedTwice(func() {
			pass(4 * s.cfg.Retention)
			settled := s.store.keys("manifest")
			pass(4 * s.cfg.Retention)
			if now := s.store.keys("manifest"); len(now) != 1 || !slices.Equal(now, settled) {
				s.Fatalf("the bases changed from %v to %v without a pack", settled, now)
			}
		})
		s.count("blobs", len(s.store.keys("blobs/")), 1)
		pass(3 * s.cfg.Retention)
		s.count("blobs", len(s.store.keys("blobs/")), 0)
	})
}

func TestBaseFromBeforeAPackLastsForTheRetention(t *testing.T) {
	withSite(t, func(s *site) {
		s.cfg.Retention = 4 * time.Hour
		s.run()
		var at storage.TID
		s.packedTwice(func() {
			pass(4 * s.cfg.Retention)
			at = storage.TIDFromTime(time.Now())
		})
		pass(time.Until(at.Time().Add(s.cfg.Retention - time.Minute)))
		if s.hasItem(archive.Target{At: at}) {
			s.Error("a single database is not restored from its newest base")
		}
		if !s.hasItem(archive.Target{At: at, BaseBefore: at}) {
			s.Error("the base from before the pack was not used")
		}
		pass(3 * s.cfg.Retention)
		if p, err := s.open().Resolve(s.Context(), archive.Target{At: at, BaseBefore: at}); err != nil || !p.LateBase {
			s.Errorf("after the retention: %+v, %v", p, err)
		}
	})
}
