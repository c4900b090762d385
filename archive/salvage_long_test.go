//go:build long

package archive_test

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storage"
)

func TestRestoreRebuildsALostManifestThatHasNoCopy(t *testing.T) {
	for name, data := range map[string][]byte{"missing": nil, "corrupt": []byte("{")} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(s *site) {
				s.fillPart(0)
				s.threeSegments()
				_, err := s.open().Verify(s.Context(), archive.VerifyOptions{})
				s.ok(err)
				s.removeCopies()
				s.store.set(s.store.keys("manifest")[0], data)
				s.restores(archive.Target{}, s.db)
				_, err = s.open().Verify(s.Context(), archive.VerifyOptions{})
				s.fails(err, archive.ErrDamaged, "manifest.json")
				ar, _ := s.run()
				s.alerts(ar)
				if damage := s.timelines()[0].Damage; damage != "" {
					s.Errorf("after a new base, the damage is %q", damage)
				}
			})
		})
	}
}

func TestRebuiltManifestIgnoresThePartsOfAnEarlierAttempt(t *testing.T) {
	withSite(t, func(s *site) {
		s.cfg.NoExpire = true
		first := s.fillPart(0)
		second := s.rewrite(0, first)
		s.commit(s.db, "last")
		s.failPart(1, errStore)
		s.fails(s.sync(s.db, "site"), errStore, "")
		s.packNoGC(s.db, second)
		s.store.setHook(nil)
		s.ok(s.sync(s.db, "site"))
		s.verify()
		for _, key := range s.store.keys("base/") {
			if strings.HasSuffix(key, "manifest.json") || strings.HasSuffix(key, ".copy") {
				s.store.set(key, nil)
			}
		}
		db, err := s.restore(archive.Target{})
		s.ok(err)
		if rev, err := db.LoadBefore(s.Context(), 10, storage.MaxTID); rev.Serial != second {
			s.Errorf("restored serial %v, %v; want %v", rev.Serial, err, second)
		}
	})
}
