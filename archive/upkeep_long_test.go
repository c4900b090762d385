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

func TestExpireMergesTheSegmentsOfAnArchiverThatMayNotDelete(t *testing.T) {
	withSite(t, func(s *site) {
		s.cfg.NoExpire, s.cfg.Retention = true, 2*time.Hour
		s.commit(s.db, "base")
		ar, _ := s.run()
		var tids []storage.TID
		for _, text := range []string{"a", "b", "c"} {
			tids = append(tids, s.commit(s.db, text, "blob "+text))
			pass(2 * time.Minute)
		}
		expire := func(dryRun bool, want archive.ExpireReport, segments int) {
			s.Helper()
			got, err := s.open().Expire(s.Context(), archive.ExpireOptions{Retention: day, DryRun: dryRun})
			if err != nil || got != want {
				s.Fatalf("Expire = %+v, %v; want %+v", got, err, want)
			}
			s.count("segments", len(s.store.keys("log/")), segments)
		}
		pass(2 * time.Hour)
		expire(true, archive.ExpireReport{}, 3)
		expire(false, archive.ExpireReport{Merged: 3}, 4)
		expire(false, archive.ExpireReport{}, 4)
		pass(time.Hour)
		expire(false, archive.ExpireReport{Replaced: 3}, 1)
		s.commit(s.db, "d")
		pass(2 * time.Hour)
		s.alerts(ar)
		s.count("bases", len(s.store.keys("manifest")), 1)
		for _, tid := range tids {
			s.restores(archive.Target{At: tid}, s.clone(tid))
		}
		s.restores(archive.Target{}, s.db)
	})
}

func TestBlobRepairedInTheSourceIsArchived(t *testing.T) {
	withSite(t, func(s *site) {
		s.cfg.NoExpire, s.cfg.Retention = true, 2*time.Hour // the audit is hourly, and all bases stay
		s.commit(s.db, "a", "blob")
		source := &repairable{Storage: s.db}
		ar, _ := s.start(archive.Source{Storage: source, ID: "site"})
		pass(2 * time.Hour)
		s.alerts(ar, archive.AlertLostBlobs)
		s.count("bases", len(s.store.keys("manifest")), 1)
		source.repaired.Store(true)
		pass(2 * time.Hour)
		s.alerts(ar)
		s.restores(archive.Target{}, s.db)
		pass(2 * time.Hour)
		s.count("bases", len(s.store.keys("manifest")), 2)
	})
}
