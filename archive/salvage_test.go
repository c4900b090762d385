package archive_test

import (
	"errors"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storage"
)

// removeCopies makes the archive look like one of release 0.3.0.
func (s *site) removeCopies() {
	for _, key := range s.store.keys(".copy") {
		s.store.set(key, nil)
	}
}

func TestRestoreBridgesALostRunThatHasNoCopy(t *testing.T) {
	withSite(t, func(s *site) {
		s.threeSegments()
		s.ok(s.sync(s.db, "site")) // a run without transactions
		s.commit(s.db, "d")
		s.ok(s.sync(s.db, "site"))
		s.ok(s.sync(s.db, "site"))
		s.removeCopies()
		for _, key := range s.store.keys("runs/") {
			intact := s.store.snapshot()[key].data
			for _, data := range [][]byte{nil, intact[:10]} {
				s.store.set(key, data)
				s.restores(archive.Target{}, s.db)
			}
			s.store.set(key, intact)
		}
	})
}

func TestRestoreEndsAtACorruptSegmentThatWasMergedMeanwhile(t *testing.T) {
	withSite(t, func(s *site) {
		s.threeSegments()
		p, err := s.open().Resolve(s.Context(), archive.Target{})
		s.ok(err)
		for range 2 {
			pass(time.Hour + time.Minute)
			_, err := s.open().Expire(s.Context(), archive.ExpireOptions{Retention: day})
			s.ok(err)
		}
		s.count("segments", len(s.store.keys("log/")), 1)
		s.store.corrupt(s.store.keys("log/")[0])
		var listings atomic.Int64
		s.store.setHook(func(op, key string) error {
			if op == "list" && key == "log/" && listings.Add(1) > 200 {
				return errors.New("stopped by the test after 200 listings")
			}
			return nil
		})
		_, err = s.copyOf(p.Iterate(s.Context(), 0, storage.MaxTID))
		s.fails(err, archive.ErrDamaged, "")
	})
}

func TestRepairOfASegmentDoesNotKeepAKnownCorruptBlob(t *testing.T) {
	withSite(t, func(s *site) {
		s.threeSegments()
		s.store.corrupt(s.store.keys("log/")[1])
		s.store.corrupt(s.store.keys("blobs/")[0])
		_, err := s.open().Verify(s.Context(), archive.VerifyOptions{Full: true})
		s.fails(err, archive.ErrDamaged, "2 problems")
		s.ok(s.sync(s.db, "site"))
		s.restores(archive.Target{}, s.db)
	})
}

func TestFlippedBitInTheVersionIsNotANewerFormat(t *testing.T) {
	withSite(t, func(s *site) {
		s.threeSegments()
		intact := string(s.store.snapshot()["archive.json"].data)
		s.store.set("archive.json", []byte(strings.Replace(intact, `"version": 1`, `"version": 3`, 1)))
		s.restores(archive.Target{}, s.db)
		s.store.set("archive.json", []byte(strings.Replace(intact, `"version": 1`, `"version": 2`, 1)))
		s.fails(s.sync(s.db, "site"), archive.ErrVersion, "version 2")
	})
}

func TestArchiveWithoutAnyHeaderRestores(t *testing.T) {
	t.Parallel()
	key, _, _ := archive.GenerateKey()
	wrong, _, _ := archive.GenerateKey()
	for name, key := range map[string][]byte{"plain": nil, "encrypted": key} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSite(t, archive.Options{Key: key})
				s.threeSegments()
				s.removeCopies()
				for _, header := range [][]byte{[]byte("{"), nil} {
					s.store.set("archive.json", header)
					s.restores(archive.Target{}, s.db)
				}
				_, err := archive.Open(t.Context(), s.store, archive.Options{Key: wrong})
				s.fails(err, archive.ErrKey, "")
				_, err = s.open().Verify(t.Context(), archive.VerifyOptions{})
				s.fails(err, archive.ErrDamaged, "archive.json")
				if key == nil {
					s.ok(s.sync(s.db, "site"))
					s.verify()
					return
				}
				s.fails(s.sync(s.db, "site"), archive.ErrNotArchive, "can only be read")
				s.store.corrupt(s.store.keys("blobs/")[0])
				_, err = s.restore(archive.Target{})
				s.fails(err, archive.ErrDamaged, "blobs/")
			})
		})
	}
}

func TestLossOfTheLastVerifiedSegmentIsNoticed(t *testing.T) {
	withSite(t, func(s *site) {
		tids := s.threeSegments()
		s.verify()
		s.store.set(s.store.keys("log/")[2], nil)
		_, err := s.restore(archive.Target{})
		s.fails(err, archive.ErrDamaged, tids[1].String())
		ar, _ := s.run()
		s.alerts(ar)
		s.restores(archive.Target{}, s.db)
	})
}

func TestTruncatedPartShowsInTheListing(t *testing.T) {
	withSite(t, func(s *site) {
		s.threeSegments()
		part := s.store.keys(".tar.zst")[0]
		data := s.store.snapshot()[part].data
		s.store.set(part, data[:len(data)-1])
		if damage := s.timelines()[0].Damage; !strings.Contains(damage, part) {
			s.Errorf("damage = %q", damage)
		}
	})
}

func TestRunThatAnOldReleaseHasExpiredIsNoDamage(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "a")
		s.failPart(0, errStore)
		s.fails(s.sync(s.db, "site"), errStore, "")
		first := s.store.keys("runs/")[1]
		s.store.setHook(nil)
		s.ok(s.sync(s.db, "site"))
		s.store.set(first, nil) // but not its copy
		_, err := s.open().Verify(s.Context(), archive.VerifyOptions{Full: true})
		s.ok(err)
	})
}

func TestPartsOfAnOldReleaseRestoreWithoutAManifest(t *testing.T) {
	withSite(t, func(s *site) {
		tids := s.threeSegments()
		s.removeCopies()
		s.store.set(s.store.keys("manifest")[0], nil)
		part := s.store.keys("base/")[0]
		s.store.set(regexp.MustCompile(`(/000000)(-[0-9a-f]{16}){3}`).ReplaceAllString(part, "$1"), s.store.snapshot()[part].data)
		s.store.set(part, nil)
		s.restores(archive.Target{At: tids[0]}, s.clone(tids[0]))
		s.restores(archive.Target{}, s.db)
	})
}
