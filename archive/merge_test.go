package archive_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
)

// mergedSegments returns three segments, and the one into which they have just been merged.
func (s *site) mergedSegments() (originals []string, merged string) {
	s.threeSegments()
	originals = s.store.keys("log/")
	pass(time.Hour)
	s.ok(s.tryExpire())
	return originals, slices.DeleteFunc(s.store.keys("log/"), func(key string) bool { return slices.Contains(originals, key) })[0]
}

func TestMergeDoesNotHideAMissingSegment(t *testing.T) {
	withSite(t, func(s *site) {
		s.threeSegments()
		s.store.set(s.store.keys("log/")[1], nil)
		pass(time.Hour)
		s.ok(s.tryExpire())
		_, err := s.restore(archive.Target{})
		s.fails(err, archive.ErrDamaged, "missing")
	})
}

func TestMergedSegmentThatWasStoredCorruptIsWithdrawn(t *testing.T) {
	withSite(t, func(s *site) {
		s.threeSegments()
		pass(time.Hour)
		s.store.setHook(func(op, key string) error {
			if op == "stored" && strings.HasPrefix(key, "log/") {
				s.store.corrupt(key)
			}
			return nil
		})
		if err := s.tryExpire(); err == nil {
			s.Error("the failed merge is not reported")
		}
		s.verify()
	})
}

func TestOriginalsStayUntilTheirMergeIsAnHourOldAndReadable(t *testing.T) {
	withSite(t, func(s *site) {
		_, merged := s.mergedSegments()
		s.ok(s.tryExpire())
		s.count("segments", len(s.store.keys("log/")), 4)
		pass(time.Hour)
		s.failRequests("get", merged, errStore)
		s.fails(s.tryExpire(), errStore, "")
		s.count("segments", len(s.store.keys("log/")), 4)
	})
}

// An operator may still recover most of it, and its key shows that the log is longer than the originals.
func TestCorruptMergedSegmentStaysIfAnOriginalIsMissing(t *testing.T) {
	t.Parallel()
	for name, missing := range map[string]int{"middle": 1, "last": 2} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(s *site) {
				originals, merged := s.mergedSegments()
				s.store.set(originals[missing], nil)
				s.store.corrupt(merged)
				pass(time.Hour)
				s.ok(s.tryExpire())
				s.count("segments", len(s.store.keys("log/")), 3)
			})
		})
	}
}
