package archive_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// archivedAccount archives an account in an old transaction, and returns a mirror of that database.
func (s *site) archivedAccount(backends int) *fickleMirror {
	s.cfg.Retention = time.Hour
	storagetest.Commit(s, s.db, map[storage.OID]string{1: storagetest.Pickled("1000 coins")})
	s.commit(s.db, "earlier")
	s.commit(s.db, "latest")
	s.ok(s.sync(s.db, "site"))
	return newFickleMirror(slices.Repeat([]storage.Storage{s.db}, backends)...)
}

func (s *site) awaitRoutineBase() {
	last := s.commit(s.db, "before the pack")
	pass(2 * s.cfg.Interval)
	s.pack(s.db, last)
	pass(4 * s.cfg.Retention)
}

// Without rule B21: A ZEO server flips a bit, and the weekly verification replaces the intact backup with it.
func TestFlippedBitOfOneBackendNeverReachesTheArchive(t *testing.T) {
	for _, backends := range []int{1, 2} {
		t.Run(fmt.Sprint(backends), func(t *testing.T) {
			withSite(t, func(s *site) {
				m := s.archivedAccount(backends)
				m.replaceText("1000", "9000")
				_, stop := s.start(m.source())
				pass(time.Minute)
				s.ok(stop())
				ar, _ := s.start(m.source())
				s.alerts(ar, archive.AlertCorrupt)
				s.count("bases", len(s.store.keys("manifest")), 1)

				s.awaitRoutineBase()
				s.restores(archive.Target{}, s.db)
				s.alerts(ar, archive.AlertCorrupt)
				m.edit.Store(nil)
				ar.Recheck()
				pass(time.Second)
				s.alerts(ar)
			})
		})
	}
}

func TestFlippedBitInTheLastTransactionStartsNoTimeline(t *testing.T) {
	withSite(t, func(s *site) {
		m := s.archivedAccount(2)
		m.replaceText("latest", "lXtest")
		s.ok(s.sync(m, "site"))
		s.count("timelines", len(s.timelines()), 1)
		s.ok(s.sync(m.in("foreign", "foreign"), "site"))
		s.restores(archive.Target{}, s.db)
	})
}

func TestFlippedOIDPreventsARoutineBase(t *testing.T) {
	withSite(t, func(s *site) {
		m := s.archivedAccount(2)
		before := s.store.keys("manifest")
		ar, _ := s.start(m.source())
		m.editRecords(func(r *storage.Record) { r.OID *= 3 })
		s.awaitRoutineBase()
		s.alerts(ar, archive.AlertCorrupt)
		if after := s.store.keys("manifest"); !slices.Equal(after, before) {
			s.Errorf("the bases %v became %v", before, after)
		}
	})
}

func TestDifferenceThatTheBackendsConfirmGetsANewBase(t *testing.T) {
	for text, backends := range map[string]int{"2000": 2, "two thousand": 1} {
		t.Run(text, func(t *testing.T) {
			withSite(t, func(s *site) {
				m := s.archivedAccount(backends)
				for _, b := range m.backends {
					b.replaceText("1000", text)
				}
				ar, _ := s.start(m.source())
				pass(time.Minute)
				s.alerts(ar)
				s.restores(archive.Target{}, m)
			})
		})
	}
}
