package archive_test

// Faults that the damage campaign has found.

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
)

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
