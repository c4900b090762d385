package archive_test

import (
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
)

// Without rule B7: A store corrupts one upload, and an hour of transactions is lost.
func TestCorruptMergedSegmentGivesWayToItsOriginals(t *testing.T) {
	withSite(t, func(s *site) {
		s.threeSegments()
		originals := s.store.keys("log/")
		pass(time.Hour)
		expire := func() {
			_, err := s.open().Expire(s.Context(), archive.ExpireOptions{Retention: day})
			s.ok(err)
		}
		expire()
		s.store.corrupt(s.store.keys(originals[0][:len("log/00000001-01234567/0123456789abcdef")])[1])
		pass(time.Hour)
		expire()
		s.count("segments", len(s.store.keys("log/")), len(originals))
		_, err := s.open().Verify(s.Context(), archive.VerifyOptions{Full: true})
		s.ok(err)
	})
}

func TestExpireReplacesACorruptCopy(t *testing.T) {
	withSite(t, func(s *site) {
		s.threeSegments()
		for _, key := range s.store.keys(".copy") {
			s.store.corrupt(key)
		}
		_, err := s.open().Expire(s.Context(), archive.ExpireOptions{Retention: day})
		s.ok(err)
		_, err = s.open().Verify(s.Context(), archive.VerifyOptions{})
		s.ok(err)
	})
}

func TestRepairOfAPartReusesTheBlobsThatOnlyItNamed(t *testing.T) {
	for name, damage := range map[string]func(*memStore, string){
		"missing":   func(s *memStore, key string) { s.set(key, nil) },
		"truncated": func(s *memStore, key string) { s.set(key, []byte{}) },
	} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(s *site) {
				s.commit(s.db, "a", "blob")
				s.ok(s.sync(s.db, "site"))
				blob := s.store.keys("blobs/")[0]
				s.store.objects[blob] = memObject{s.store.objects[blob].data, time.Now().Add(-time.Second)} // older than the base
				damage(s.store, s.store.keys(".tar.zst")[0])
				s.store.setHook(nil)
				s.ok(s.sync(s.db, "site"))
				s.count("uploads of blobs", len(s.store.called("put blobs/")), 0)
				s.restores(archive.Target{}, s.db)
			})
		})
	}
}

func TestDetourKeepsABlobThatOnlyTheCorruptPartNames(t *testing.T) {
	withSite(t, func(s *site) {
		s.cfg.NoExpire, s.cfg.Retention = true, 2*time.Hour // the audit is hourly, and all bases stay
		s.commit(s.db, "a", "blob")
		source := &repairable{Storage: s.db}
		_, stop := s.start(archive.Source{Storage: source, ID: "site"})
		first := s.store.keys(".tar.zst")[0]
		source.repaired.Store(true)
		pass(2 * time.Hour)
		s.ok(stop())
		parts := s.store.keys(".tar.zst")
		s.count("parts", len(parts), 2)
		s.store.corrupt(parts[1-slices.Index(parts, first)]) // its records, so that only reading them finds it
		s.restores(archive.Target{}, s.db)
	})
}
