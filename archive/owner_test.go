package archive_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func (s *site) adopt() {
	s.Helper()
	s.ok(s.open().Adopt(s.Context(), ""))
}

// staging starts a copy of the database that has a commit of its own.
func (s *site) staging(id string) (db storage.Storage, ar *archive.Archiver, stop func() error) {
	db = s.clone(storage.MaxTID)
	s.commit(db, "test data")
	ar, stop = s.start(archive.Source{Storage: db, ID: id})
	return db, ar, stop
}

func (s *site) advisesAdoption(ar *archive.Archiver, want bool) {
	s.Helper()
	if hint := ar.Status().Hint; strings.Contains(hint, "backup adopt") != want {
		s.Errorf("the hint is %q; it should advise an adoption: %t", hint, want)
	}
}

// freshDB returns a database in which ZODB has created the root object.
func (s *site) freshDB() storage.Storage {
	db := newDB(s.T)
	s.createRoot(db)
	return db
}

func (s *site) createRoot(db storage.Storage) storage.TID {
	pass(time.Second)
	return storagetest.Transact(s, db, storage.Meta{Description: []byte("initial database creation")}, func(txn storage.Txn) error {
		return txn.Store(s.Context(), 0, 0, []byte(storagetest.Pickled("root")))
	})
}

func TestAdoptionIsVoidOnceTheOwnerHasSeenIt(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "page")
		_, stop := s.run()
		pass(5 * time.Hour)
		s.store.setHook(func(op, key string) error { // so that only its objection remains
			if op == "put" && strings.HasPrefix(key, "runs/") && len(s.store.keys(".objection")) > 0 {
				return errStore
			}
			return nil
		})
		s.adopt()
		pass(11 * time.Second)
		_ = stop()
		s.store.setHook(nil)
		pass(30 * day)
		_, err := s.open().Expire(s.Context(), archive.ExpireOptions{Retention: day})
		s.ok(err)
		s.fails(s.sync(s.clone(storage.MaxTID), "staging"), archive.ErrForeign, "has another owner")
		_, err = s.open().NewClaim(s.Context())
		s.fails(err, archive.ErrForeign, "")
	})
}

func TestWaitAfterAnAdoptionIsNotBlamedOnUploads(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "page")
		_, stop := s.run()
		s.ok(stop())
		_, ar, _ := s.staging("replacement")
		pass(time.Hour)
		s.adopt()
		for ar.Status().LastError != "" {
			pass(time.Second)
		}
		s.alerts(ar, archive.AlertLag)
		if text := ar.Status().Alerts[0].Text; !strings.Contains(text, "adoption") {
			s.Errorf("the alert is %q", text)
		}
		pass(time.Minute)
		s.alerts(ar)
	})
}

func TestOwnerThatRestartsWhileItIsAskedKeepsItsArchive(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "page")
		_, stop := s.run()
		s.ok(stop())
		s.adopt()
		pass(day)
		s.staging("staging")
		pass(20 * time.Second)
		production, _ := s.run()
		pass(time.Hour)
		s.alerts(production)
		s.restores(archive.Target{}, s.db)
	})
}

// replacement stops the owner, adopts its archive, and returns a copy of the database that has a commit of its own.
func (s *site) replacement() archive.Source {
	s.commit(s.db, "page")
	_, stop := s.run()
	s.ok(stop())
	s.adopt()
	db := s.clone(storage.MaxTID)
	s.commit(db, "order")
	return archive.Source{Storage: db, ID: "replacement"}
}

func TestShortRunsAfterAnAdoptionShareOneWait(t *testing.T) {
	for _, behind := range []time.Duration{0, time.Hour, -time.Hour} {
		t.Run(fmt.Sprint("the store's clock is behind by ", behind), func(t *testing.T) {
			withSite(t, func(s *site) {
				s.store.behind = behind
				source := s.replacement()
				pass(day) // does not count: the owner may be about to return
				for range 2 {
					ar, stop := s.start(source)
					_, err := ar.PackLimit()
					for _, err := range []error{err, stop()} { // stop takes 10 seconds
						if err == nil || !strings.Contains(err.Error(), "waiting for the previous owner") {
							s.Fatalf("the error does not name the wait: %v", err)
						}
					}
				}
				pass(5 * time.Second)
				_, stop := s.start(source)
				s.ok(stop())
				s.restores(archive.Target{}, source.Storage)
			})
		})
	}
}

func TestOwnerThatAnswersBetweenShortRunsKeepsItsArchive(t *testing.T) {
	withSite(t, func(s *site) {
		source := s.replacement()
		_, stop := s.start(source)
		_ = stop()
		ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
		defer cancel()
		s.archiver().WatchClaims(ctx, archive.Source{Storage: s.db, ID: "site"})
		_, stop = s.start(source)
		s.fails(stop(), archive.ErrForeign, "has another owner")
		s.restores(archive.Target{}, s.db)
	})
}

func TestUploadOfAnOwnerThatAnswersNoClaimsVoidsAnAdoption(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "page")
		s.run()
		s.store.setHook(func(_, key string) error {
			if strings.HasSuffix(key, ".objection") {
				return errStore
			}
			return nil
		})
		pass(5*time.Hour + time.Minute)
		s.adopt()
		s.commit(s.db, "order")
		pass(5 * time.Second)
		s.fails(s.sync(s.clone(storage.MaxTID), "staging"), archive.ErrForeign, "has another owner")
	})
}

func TestCopyThatRanBesideTheOwnerNeverHidesItsCommits(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "page")
		_, stop := s.run()
		db, _, stopStaging := s.staging("staging")
		s.commit(s.db, "order")
		pass(time.Minute)
		_ = stopStaging()
		s.ok(stop())
		s.adopt()
		s.fails(s.sync(db, "staging"), archive.ErrForeign, "beside the owner")
	})
}

func TestReplacedOwnerIsKnownAfterItsRunsHaveExpired(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "page")
		s.ok(s.sync(s.db, "lost"))
		s.adopt()
		s.ok(s.sync(s.db, "successor"))
		for _, key := range s.store.keys("runs/00000001") {
			s.store.set(key, nil)
		}
		o, err := s.open().Ownership(s.Context())
		if err != nil || !o.Replaced("lost") || o.Replaced("successor") || o.Replaced("staging") {
			s.Errorf("ownership = %+v (%v)", o, err)
		}
	})
}

// The restore of one database is forgotten, or two are swapped. The result must not become the latest
// verified backup (rule B3).
func TestEmptyOrOtherDatabaseNeverBecomesTheLatestTimeline(t *testing.T) {
	for name, build := range map[string]func(s *site, root storage.TID, older storage.Storage) storage.Storage{
		"no transaction":    func(s *site, _ storage.TID, _ storage.Storage) storage.Storage { return newDB(s.T) },
		"a new root":        func(s *site, _ storage.TID, _ storage.Storage) storage.Storage { return s.freshDB() },
		"the archived root": func(s *site, root storage.TID, _ storage.Storage) storage.Storage { return s.clone(root) },
		"another database":  func(_ *site, _ storage.TID, older storage.Storage) storage.Storage { return older },
		"another packed database": func(s *site, _ storage.TID, older storage.Storage) storage.Storage {
			s.pack(older, s.commit(older, "later"))
			return older
		},
	} {
		for _, id := range []string{"site", "replacement", ""} {
			t.Run(name+" as "+id, func(t *testing.T) {
				withSite(t, func(s *site) {
					root, older := s.createRoot(s.db), s.freshDB()
					s.commit(older, "order", "blob")
					s.commit(s.db, "page")
					s.ok(s.sync(s.db, "site"))
					if id != "site" {
						s.adopt()
					}
					db := build(s, root, older)
					ar, stop := s.start(archive.Source{Storage: db, ID: id})
					s.alerts(ar, archive.AlertRefused)
					s.advisesAdoption(ar, false)
					_ = stop()

					// The application builds on it, and a pack removes its start.
					s.fails(s.sync(db, id), archive.ErrForeign, "holds another database")
					s.pack(db, s.commit(db, "a new site"))
					s.fails(s.sync(db, id), archive.ErrForeign, "holds another database")
					s.restores(archive.Target{}, s.db)
					s.ok(s.sync(s.db, id)) // the right restore needs no second adoption
				})
			})
		}
	}
}

func TestArchiveOfAnEmptyDatabaseAcceptsAnyOther(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "page")
		s.ok(s.sync(s.freshDB(), "site"))
		s.ok(s.sync(s.db, "site"))
		s.restores(archive.Target{}, s.db)
	})
}

func TestEarlierOrPackedStateOfTheDatabaseStartsATimeline(t *testing.T) {
	for _, id := range []string{"site", "replacement"} {
		for _, packed := range []string{"source", "archive"} {
			t.Run(id+" with a packed "+packed, func(t *testing.T) {
				withSite(t, func(s *site) {
					s.createRoot(s.db)
					s.commit(s.db, "removed")
					s.commit(s.db, "kept", "blob")
					earlier := s.clone(s.commit(s.db, "earlier"))
					if last := s.commit(s.db, "last"); packed == "archive" {
						s.pack(s.db, last)
					}
					s.ok(s.sync(s.db, "site"))
					if tid := s.commit(earlier, "after a forced start"); packed == "source" {
						s.pack(earlier, tid)
					}
					s.adopt()
					s.ok(s.sync(earlier, id))
					s.restores(archive.Target{}, earlier)
				})
			})
		}
	}
}

func TestSourceThatAPackHasLeftNoArchivedTransactionKeepsItsArchive(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "removed")
		s.ok(s.sync(s.db, "site"))
		s.pack(s.db, s.commit(s.db, "kept"))
		s.ok(s.sync(s.db, "site"))
		s.restores(archive.Target{}, s.db)
	})
}

// TestOwnerHistories starts and stops copies and strangers, and adopts the archive, while production
// commits, restarts and has outages. No adoption is made during an outage, so production must win.
func TestOwnerHistories(t *testing.T) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_ARCHIVE_HISTORIES", seeded.Size(2, 10))
	for seed := first; seed < first+min(count, 200); seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { playOwners(newSite(t, archive.Options{}), rand.New(rand.NewPCG(seed, 2))) })
		})
	}
}

func playOwners(s *site, random *rand.Rand) {
	s.cfg.Replaceable = random.IntN(2) == 0
	s.commit(s.db, "page")
	production, stop := s.run()
	others := make([]func() error, 2)
	for range 20 {
		switch i := random.IntN(len(others)); random.IntN(6) {
		case 0:
			s.adopt()
			pass(time.Duration(random.IntN(11)) * time.Second)
			s.ok(stop()) // a restart, perhaps before it has seen the adoption
			pass(time.Duration(random.IntN(10)) * time.Second)
			production, stop = s.run()
		case 1:
			s.adopt()
			pass(11 * time.Second)
		case 2:
			s.commit(s.db, "order")
		case 3:
			s.ok(stop())
			pass(time.Duration(random.IntN(300)) * time.Second)
			production, stop = s.run()
		default:
			if others[i] != nil {
				_ = others[i]()
			}
			db := s.freshDB()
			if random.IntN(3) > 0 {
				db = s.clone(storage.MaxTID)
			}
			s.commit(db, "test data")
			_, others[i] = s.start(archive.Source{Storage: db, ID: fmt.Sprint("other ", random.IntN(4))})
		}
		pass(time.Duration(random.IntN(20)) * time.Second)
	}
	pass(2 * time.Minute)
	s.alerts(production)
	s.restores(archive.Target{}, s.db)
	if o, err := s.open().Ownership(s.Context()); err != nil || o.ID != "site" || len(o.Former) > 0 {
		s.Error(errors.Join(fmt.Errorf("ownership = %+v", o), err))
	}
}
