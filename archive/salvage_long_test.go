//go:build long

package archive_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/archive"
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
