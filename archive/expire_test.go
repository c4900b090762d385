package archive_test

import (
	"bytes"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storage"
)

// superseded is an archive with two bases of one part. The newer one is packed, and older than the retention period.
type superseded struct {
	*site
	mirror           *fickleMirror
	unpacked         storage.Storage
	old, last        storage.TID // only the older base restores old
	oldPart, newPart string
	newBlob          string
}

func withSuperseded(t *testing.T, test func(*superseded)) {
	withSite(t, func(site *site) {
		s := &superseded{site: site, mirror: newFickleMirror(site.db)}
		s.cfg.Retention = time.Hour
		s.old = s.commit(s.db, "old", "old blob")
		s.oldPart = s.added(".tar.zst", s.mirror)
		s.last = s.commit(s.db, "new", "new blob")
		s.newBlob = s.added("blobs/", s.mirror)
		s.verify()
		s.unpacked = s.clone(s.last)
		s.pack(s.db, s.last)
		pass(time.Minute)
		s.newPart = s.added(".tar.zst", s.mirror.in("packed", ""))
		s.verify()
		pass(3 * time.Hour)
		test(s)
	})
}

// added archives db, and returns the one new key that contains part.
func (s *site) added(part string, db storage.Storage) string {
	s.Helper()
	before := s.store.keys(part)
	s.ok(s.sync(db, "site"))
	keys := slices.DeleteFunc(s.store.keys(part), func(key string) bool { return slices.Contains(before, key) })
	s.count("new objects", len(keys), 1)
	return keys[0]
}

// removeKeys removes the objects whose keys contain part.
func (s *site) removeKeys(part string) {
	for _, key := range s.store.keys(part) {
		s.store.set(key, nil)
	}
}

// failRequests fails each request of one kind whose key contains part.
func (s *site) failRequests(kind, part string, err error) {
	s.store.setHook(func(op, key string) error {
		if op == kind && strings.Contains(key, part) {
			return err
		}
		return nil
	})
}

func (s *site) tryExpire() error {
	a, err := archive.Open(s.Context(), s.store, s.cfg.Options)
	if err == nil {
		_, err = a.Expire(s.Context(), archive.ExpireOptions{Retention: time.Hour})
	}
	return err
}

func (s *superseded) forgetVerification() { s.removeKeys(path.Dir(s.newPart) + "/verified-") }

func TestExpiryKeepsTheOlderBaseWhileTheNewerOneIsInDoubt(t *testing.T) {
	t.Parallel()
	for name, doubt := range map[string]func(*superseded){
		"not verified": (*superseded).forgetVerification,
		"corrupt part": func(s *superseded) { s.store.corrupt(s.newPart) },
		"full store, corrupt blob": func(s *superseded) {
			s.forgetVerification()
			s.store.corrupt(s.newBlob)
			s.failRequests("put", "", syscall.ENOSPC)
		},
		"full store, unreadable blob": func(s *superseded) {
			s.forgetVerification()
			s.store.setHook(func(op, key string) error {
				if op == "put" || key == s.newBlob {
					return errStore
				}
				return nil
			})
		},
		"young by the store's clock": func(s *superseded) { s.store.behind = 3 * time.Hour },
		"store's clock is unknown":   func(s *superseded) { s.failRequests("list", "clock/", errStore) },
		"the clock has jumped":       func(s *superseded) { s.jump(year) },
		"blob is missing": func(s *superseded) {
			s.forgetVerification()
			s.store.set(s.newBlob, nil)
			_, err := s.open().Verify(s.Context(), archive.VerifyOptions{})
			s.fails(err, archive.ErrDamaged, s.newBlob)
		},
		"blob has rotted since its verification": func(s *superseded) {
			s.store.corrupt(s.newBlob)
			_, err := s.open().Verify(s.Context(), archive.VerifyOptions{})
			s.fails(err, archive.ErrDamaged, s.newBlob)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withSuperseded(t, func(s *superseded) {
				doubt(s)
				_ = s.tryExpire() // only some doubts are errors
				s.wantRestorable(s.old, true)
			})
		})
	}
}

func TestDryRunAndInvalidRetentionChangeNothing(t *testing.T) {
	withSuperseded(t, func(s *superseded) {
		ar := s.archiver()
		for range 2 { // segments to merge
			s.commit(s.db, "later")
			s.ok(ar.Sync(s.Context(), s.mirror.source()))
		}
		pass(time.Hour)
		before := s.store.keys("")
		if _, err := s.open().Expire(s.Context(), archive.ExpireOptions{}); !isInvalid(err) {
			s.Errorf("without a retention: %v", err)
		}
		if report, err := s.open().Expire(s.Context(), archive.ExpireOptions{Retention: time.Hour, DryRun: true}); err != nil || report.Blobs != 1 {
			s.Errorf("dry run = %+v, %v", report, err)
		}
		if after := s.store.keys(""); !slices.Equal(after, before) {
			s.Errorf("the objects %v became %v", before, after)
		}
	})
}

func TestExpiryStopsWhileThereAreClones(t *testing.T) {
	withSuperseded(t, func(s *superseded) {
		clone, original := s.clone(s.last), s.archiver()
		s.ok(original.Sync(s.Context(), s.mirror.source()))
		s.commit(clone, "staging")
		s.ok(s.sync(clone, "site"))
		s.commit(s.db, "production")
		s.ok(original.Sync(s.Context(), s.mirror.source()))
		s.fails(s.tryExpire(), archive.ErrClones, "")
		s.restores(archive.Target{Run: original.Status().Run, FullHistory: true, At: s.last}, s.unpacked)
	})
}

// failEachRequest runs task once for each of its requests, which then fails, and passes the result to check.
// Each run starts with the present objects.
func (s *site) failEachRequest(task func() error, check func(error)) {
	objects := s.store.snapshot()
	s.store.setHook(nil)
	_ = task() // only its requests matter
	repeats := make(map[string]int64)
	for _, call := range s.store.called("") {
		repeats[call]++
		var seen atomic.Int64
		s.store.objects = maps.Clone(objects)
		s.store.setHook(func(op, key string) error {
			if op+" "+key == call && seen.Add(1) == repeats[call] {
				pass(time.Second) // so that concurrent requests succeed
				return errStore
			}
			return nil
		})
		err := task()
		s.store.setHook(nil)
		s.Logf("failed request: %s", call)
		check(err)
	}
}

func TestExpiryThatFailsAtAnyRequestLeavesOnlyCompleteBases(t *testing.T) {
	withSuperseded(t, func(s *superseded) {
		dir := path.Dir(s.oldPart)
		s.failEachRequest(s.tryExpire, func(error) {
			s.restores(archive.Target{}, s.db)
			if slices.ContainsFunc(s.store.keys(dir), func(key string) bool { return path.Ext(key) == ".copy" || path.Base(key) == "manifest.json" }) {
				s.wantRestorable(s.old, true)
			}
		})
	})
}

func TestExpiryReadsTheNewerBaseAgainAfterADay(t *testing.T) {
	withSuperseded(t, func(s *superseded) {
		a, opts := s.open(), archive.ExpireOptions{Retention: time.Hour}
		s.failRequests("delete", "base/", errStore)
		_, err := a.Expire(s.Context(), opts)
		s.fails(err, errStore, "")
		s.store.setHook(nil)
		s.store.corrupt(s.newPart)
		pass(day)
		_, err = a.Expire(s.Context(), opts)
		s.fails(err, archive.ErrDamaged, s.newPart)
		s.wantRestorable(s.old, true)
	})
}

func TestExpiryKeepsTheBlobsThatADamagedPartMayName(t *testing.T) {
	t.Parallel()
	for name, data := range map[string][]byte{"missing": nil, "unreadable": []byte("junk")} {
		t.Run(name, func(t *testing.T) {
			withSuperseded(t, func(s *superseded) {
				s.store.set(s.added(".tar.zst", s.mirror.in("restored", "")), data)
				s.ok(s.tryExpire())
				s.wantRestorable(s.old, false)
				s.count("blobs", len(s.store.keys("blobs/")), 2)
			})
		})
	}
}

func TestExpiryKeepsAllBlobsIfItCannotLookForANewRun(t *testing.T) {
	withSuperseded(t, func(s *superseded) {
		var restored atomic.Bool
		restore := sync.OnceValue(func() error {
			defer restored.Store(true)
			return s.sync(newFickleMirror(s.unpacked).in("restored", ""), "site")
		})
		s.store.setHook(func(op, key string) error {
			switch {
			case op == "delete" && strings.HasSuffix(key, "manifest.json"):
				return restore()
			case key == "runs/" && restored.Load():
				return errStore
			}
			return nil
		})
		s.fails(s.tryExpire(), errStore, "")
		s.store.setHook(nil)
		s.restores(archive.Target{}, s.unpacked)
	})
}

func TestWrongEndInAManifestWithoutACopyExpiresNoSegment(t *testing.T) {
	withSite(t, func(s *site) {
		tids := s.threeSegments()
		s.verify()
		s.removeCopies()
		key := s.store.keys("manifest")[0]
		data := bytes.Clone(s.store.snapshot()[key].data)
		const field = `"through": "`
		copy(data[bytes.Index(data, []byte(field))+len(field):], tids[1].String())
		s.store.set(key, data)
		pass(3 * time.Hour)
		s.ok(s.tryExpire())
		s.restores(archive.Target{}, s.db)
	})
}

func TestArchiverThatMayNotExpireDeletesNothing(t *testing.T) {
	t.Parallel()
	for name, occasion := range map[string]func(*superseded){
		"new base":              func(s *superseded) { s.mirror.in("restored", "") },
		"no room for the run":   func(s *superseded) { s.failRequests("put", "runs/", syscall.ENOSPC) },
		"corrupt header's copy": func(s *superseded) { s.store.corrupt(s.store.keys("header/")[0]) },
		"no room for a base": func(s *superseded) {
			s.mirror.in("restored", "")
			s.failRequests("stored", ".tar.zst", syscall.ENOSPC)
		},
		"interrupted base": func(s *superseded) {
			s.failRequests("put", "manifest", errStore)
			s.fails(s.sync(s.mirror.in("interrupted", ""), "site"), errStore, "")
			s.store.setHook(nil)
			s.mirror.in("restored", "")
		},
		"corrupt blob": func(s *superseded) {
			s.forgetVerification()
			s.store.corrupt(s.newBlob)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withSuperseded(t, func(s *superseded) {
				s.cfg.NoExpire = true
				occasion(s)
				s.start(s.mirror.source())
				if deleted := s.store.called("delete"); len(deleted) > 0 {
					s.Errorf("requests: %v", deleted)
				}
			})
		})
	}
}

func TestExpiryKeepsABlobWhoseSegmentIsStillToCome(t *testing.T) {
	withSuperseded(t, func(s *superseded) {
		s.commit(s.db, "later", "later blob")
		s.store.setHook(func(op, key string) error {
			if op == "put" && strings.HasPrefix(key, "log/") {
				return s.tryExpire()
			}
			return nil
		})
		s.ok(s.sync(s.mirror, "site"))
		s.wantRestorable(s.old, false)
		s.restores(archive.Target{}, s.db)
	})
}

// The archive alone shows no clone, because the server has committed nothing since.
func TestServerThatAnotherHasOvertakenExpiresNothing(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		behind bool
		term   uint64
		alerts []string
	}{
		"clone that is ahead":  {false, 1, []string{archive.AlertClones}},
		"clone that is behind": {true, 1, []string{archive.AlertClones}},
		"later leader":         {false, 2, nil},
	} {
		t.Run(name, func(t *testing.T) {
			withSuperseded(t, func(s *superseded) {
				s.cfg.Retention, s.cfg.Interval = 4*time.Hour, time.Hour
				clone, later := s.clone(s.last), s.commit(s.db, "later")
				ar, _ := s.start(archive.Source{Storage: s.mirror, ID: "site", Term: 1})
				if !c.behind {
					clone = s.clone(later)
					s.commit(clone, "elsewhere")
				}
				s.ok(s.archiver().Sync(s.Context(), archive.Source{Storage: clone, ID: "site", Term: c.term, Forced: true}))
				s.pack(s.db, later) // an expiry also precedes a new base
				pass(3 * time.Hour)
				s.alerts(ar, c.alerts...)
				s.wantRestorable(s.old, true)
			})
		})
	}
}

func TestReadingOfAClockThatWasBehindDoesNotAgeABase(t *testing.T) {
	withSuperseded(t, func(s *superseded) {
		s.store.objects[path.Dir(s.newPart)+"/clock-1999-12-31"] = memObject{[]byte("\n"), time.Now().Add(-day)}
		_, err := s.open().Expire(s.Context(), archive.ExpireOptions{Retention: 4 * time.Hour})
		s.ok(err)
		s.restores(archive.Target{FullHistory: true}, s.unpacked)
	})
}

func TestRepairDoesNotBringBackAManifestThatHasJustExpired(t *testing.T) {
	withSuperseded(t, func(s *superseded) {
		s.removeCopies()
		var reads atomic.Int64
		dir := path.Dir(s.oldPart)
		s.store.setHook(func(op, key string) error {
			if op == "get" && key == dir+"/manifest.json" && reads.Add(1) == 2 { // the first is for the listing
				s.removeKeys(dir)
			}
			return nil
		})
		s.ok(s.sync(s.mirror, "site"))
		s.count("objects of the expired base", len(s.store.keys(dir)), 0)
	})
}

func TestVerificationThatCannotReadABlobLetsNothingExpire(t *testing.T) {
	withSuperseded(t, func(s *superseded) {
		s.forgetVerification()
		s.failRequests("get", s.newBlob, errStore)
		_, err := s.open().Verify(s.Context(), archive.VerifyOptions{})
		s.fails(err, errStore, "")
		s.start(s.mirror.source())
		s.count("bases", len(s.store.keys("manifest")), 2)
	})
}
