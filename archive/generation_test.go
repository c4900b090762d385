package archive_test

import (
	"bytes"
	"crypto/sha256"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/generations"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
)

// asReleased makes the archive look as if release 0.7.0 had written and verified it.
func (s *site) asReleased() {
	_, err := s.open().Verify(s.Context(), archive.VerifyOptions{})
	s.ok(err)
	s.removeCopies()
	for _, run := range s.store.keys("runs/") {
		s.store.set(run, bytes.Replace(s.store.snapshot()[run].data, []byte(`"generation"`), []byte(`"unknown"`), 1))
	}
	pass(time.Second)
}

// packAwayABlob leaves a blob that only the older of two bases names, and returns the database as it was before.
func (s *site) packAwayABlob() storage.Storage {
	s.cfg.NoExpire, s.cfg.Retention = true, time.Hour
	s.commit(s.db, "first", "attachment")
	last := s.commit(s.db, "second", "replacement")
	before := s.clone(last)
	_, stop := s.run()
	s.pack(s.db, last)
	pass(3 * time.Hour)
	s.ok(stop())
	s.count("bases", len(s.store.keys("manifest")), 2)
	return before
}

// Without rule B20: A restore brings back a packed attachment. The last tid is the same, so the backup never gets it.
func TestRestoreFromTheBackupGetsABaseWithoutReadingABlob(t *testing.T) {
	withSite(t, func(s *site) {
		restored := s.packAwayABlob()
		m := newFickleMirror(restored, restored).in("restored", "")
		s.ok(s.open().Adopt(s.Context(), "site"))
		s.store.setHook(nil)
		s.ok(s.sync(m, "site"))
		s.count("hashed blobs", int(m.opened.Load()), 0)
		s.count("transferred blobs", len(s.store.called("put blobs/"))+len(s.store.called("get blobs/")), 0)
		s.restores(archive.Target{}, restored)
		s.undecided()
	})
}

func TestRunningExpirySparesTheBlobsThatARestoreBringsBack(t *testing.T) {
	withSite(t, func(s *site) {
		restored := s.packAwayABlob()
		restore := sync.OnceValue(func() error { return s.sync(newFickleMirror(restored).in("restored", ""), "site") })
		s.store.setHook(func(op, key string) error {
			if op == "delete" && strings.HasSuffix(key, "manifest.json") {
				return restore()
			}
			return nil
		})
		_, err := s.open().Expire(s.Context(), archive.ExpireOptions{Retention: time.Hour})
		s.ok(err)
		s.count("uploaded blobs", len(s.store.called("put blobs/")), 0)
		s.restores(archive.Target{}, restored)
	})
}

func TestCommitsAfterARestoreOfTheLatestStateAreRestorableBeforeItsBase(t *testing.T) {
	withSite(t, func(s *site) {
		tid, m := s.storeBlob("contract"), newFickleMirror(s.db, s.db)
		s.ok(s.sync(m, "site"))
		s.failPart(0, errStore)
		for range 2 {
			ar, stop := s.start(m.in("restored", "").source())
			s.commit(s.db, "later")
			pass(time.Minute)
			if blobs, err := ar.Blobs(s.Context()); err != nil || blobs.Confirmed(0, tid) || ar.Status().Restorable.Through != 0 {
				s.Fatalf("the backup is healthy or votes: %+v, %v", ar.Status(), err)
			}
			s.ok(stop())
			s.restores(archive.Target{}, s.db)
		}
		s.store.setHook(nil)
		m.opened.Store(0)
		s.ok(s.sync(m, "site"))
		s.count("bases", len(s.store.keys("manifest")), 2)
		s.count("timelines", len(s.timelines()), 1)
		s.count("blobs that were read or uploaded", int(m.opened.Load())+len(s.store.called("put blobs/")), 0)
	})
}

func TestSourceOrRunWithoutAGenerationInheritsTheLast(t *testing.T) {
	withSite(t, func(s *site) {
		for _, id := range []string{"one", "", "one"} {
			s.commit(s.db, "edit", "blob")
			s.ok(s.sync(newFickleMirror(s.db).in(id, id), "site"))
		}
		s.count("bases", len(s.store.keys("manifest")), 1)
	})
}

func TestBackupOfAnEarlierGenerationIsNotHealthyAndHasNoVote(t *testing.T) {
	withSite(t, func(s *site) {
		tid, m := s.storeBlob("contract"), newFickleMirror(s.db, s.db)
		ar, stop := s.start(m.source())
		wantEarlier := func() {
			s.Helper()
			blobs, err := ar.Blobs(s.Context())
			s.ok(err)
			if st := ar.Status(); st.Restorable.Through != 0 || blobs.Confirmed(0, tid) || !generations.IsEarlier(blobs, 0, tid) {
				s.Fatalf("the backup is healthy or votes: %+v", st)
			}
			if got, err := mirrorfixture.ReadBlob(blobs.OpenBlob(s.Context(), 0, tid)); got != "contract" || err != nil {
				s.Fatalf("the backup supplies %q, %v", got, err)
			}
			for mode, want := range map[heal.Mode]bool{heal.Repairing: false, heal.Strict: true} {
				if v, err := compare.FirstVersion(ar.Iterate(heal.WithMode(s.Context(), mode), tid, tid)); (v != nil) != want || err != nil {
					s.Fatalf("in mode %d it supplies %v, %v", mode, v, err)
				}
			}
		}
		s.failPart(0, errStore)
		m.in("converted", "converted").setBlobs("THE CONTRACT", "THE CONTRACT")
		wantEarlier()
		pass(time.Minute)
		s.alerts(ar, archive.AlertNoBase)
		wantEarlier()
		s.fails(stop(), errStore, "")
		ar, _ = s.start(m.source())
		wantEarlier()
		s.store.setHook(nil)
		pass(time.Minute)
		s.alerts(ar)
		s.restoresBlob(tid, "THE CONTRACT")

		s.store.setHook(nil)
		m.in("taken back", "converted").setBlobs("contract", "contract")
		pass(time.Minute)
		s.alerts(ar)
		s.restoresBlob(tid, "contract")
		s.count("uploaded blobs", len(s.store.called("put blobs/")), 0)
	})
}

func TestForeignFilesReplaceOnlyWhatTheyHaveIntact(t *testing.T) {
	for _, blobs := range [][]string{
		{lostBlob, lostBlob}, {"rot" + failsSums, lostBlob}, {"contract", "THE CONTRACT"},
		{"con", "con"}, {"contrXct", "contrXct"}, {"contract\x00", "contract\x00"}, {"con\x00", "con\x00"},
	} {
		t.Run(blobs[0], func(t *testing.T) {
			withSite(t, func(s *site) {
				tid, m := s.storeBlob("contract"), newFickleMirror(s.db, s.db)
				s.ok(s.sync(m, "site"))
				s.ok(s.open().Adopt(s.Context(), "site"))
				m.in("foreign", "foreign").setBlobs(blobs...)
				ar, _ := s.start(m.source())
				s.alerts(ar, archive.AlertBlobsDiffer)
				s.restoresBlob(tid, "contract")
				m.setBlobs("contract, signed", "contract, signed")
				ar.Recheck()
				pass(time.Second)
				s.alerts(ar)
				s.restoresBlob(tid, "contract, signed")
			})
		})
	}
}

// Without rule B23: A site was restored under release 0.7.0, and its verified backup lacks an attachment for ever.
func TestUpgradeFindsWhatARestoreBroughtBack(t *testing.T) {
	withSite(t, func(s *site) {
		restored := s.packAwayABlob()
		s.asReleased()
		s.cfg.Retention = day
		ar, _ := s.start(newFickleMirror(restored).source())
		pass(time.Minute)
		s.alerts(ar)
		s.restores(archive.Target{}, restored)
	})
}

func TestUpgradeAcceptsBackendsThatArePackedDifferently(t *testing.T) {
	withSite(t, func(s *site) {
		unpacked := s.packAwayABlob()
		s.asReleased()
		s.cfg.Retention = day
		ar, _ := s.start(newFickleMirror(unpacked, s.db).source())
		pass(time.Minute)
		s.alerts(ar)
		s.count("bases", len(s.store.keys("manifest")), 2)
	})
}

func TestUpgradeDistinguishesConvertedBlobsFromRottenOnes(t *testing.T) {
	for _, c := range []struct {
		name     string
		restored bool
		blobs    []string
		want     string
		votes    bool
	}{
		{"unchanged", true, []string{"contract", "contract"}, "contract", true},
		{"converted", false, []string{"new", "new"}, "new", true},
		{"converted on the only backend", false, []string{"longer contract"}, "longer contract", true},
		{"completed", true, []string{"contract, complete", "contract, complete"}, "contract, complete", true},
		{"completed on one backend", true, []string{"contract, complete", "contract"}, "contract", true},
		{"flipped on both after a restore", true, []string{"CONTRACT", "CONTRACT"}, "contract", true},
		{"padded on both", false, []string{"contract\x00", "contract\x00"}, "contract", true},
		{"cut and padded on both", false, []string{"con\x00\x00", "con\x00\x00"}, "contract", true},
		{"flipped on one", true, []string{"contrXct", "contract"}, "contract", true},
		{"flipped on the only one", true, []string{"contrXct"}, "contract", true},
		{"flipped on both", false, []string{"contrXct", "contrXct"}, "contract", true},
		{"truncated on both", false, []string{"con", "con"}, "contract", true},
		{"failing the sums", true, []string{"new" + failsSums, "new"}, "contract", true},
	} {
		t.Run(c.name, func(t *testing.T) {
			withSite(t, func(s *site) {
				tid := s.storeBlob("contract")
				s.ok(s.sync(newFickleMirror(s.db, s.db), "site"))
				if s.asReleased(); c.restored {
					s.ok(s.open().Adopt(s.Context(), "site"))
				}
				m := newFickleMirror(slices.Repeat([]storage.Storage{s.db}, len(c.blobs))...)
				m.setBlobs(c.blobs...)
				ar, stop := s.start(m.source())
				pass(time.Minute)
				s.restoresBlob(tid, c.want)
				blobs, err := ar.Blobs(s.Context())
				s.ok(err)
				if _, equal := blobs.Compare(0, tid, sha256.Sum256([]byte(c.want))); !equal || len(c.blobs) > 1 && blobs.Confirmed(0, tid) != c.votes {
					s.Errorf("the backup votes: %v", !c.votes)
				}
				if c.want == "contract" && c.votes {
					s.count("bases", len(s.store.keys("manifest")), 1)
				}
				if c.want != c.blobs[0] {
					s.alerts(ar, archive.AlertBlobsDiffer)
					return
				}
				s.alerts(ar)
				s.ok(stop())
				m.opened.Store(0)
				s.start(m.source())
				s.count("blobs that the next start reads", int(m.opened.Load()), 0)
			})
		})
	}
}

func TestRenewalKeepsABlobThatHasRottedOnAllBackends(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "1000 coins")
		tid, m := s.storeBlob("contract"), newFickleMirror(s.db, s.db)
		s.ok(s.sync(m, "site"))
		s.cfg.NoExpire = true
		m.setBlobs("contrXct", "contrXct")
		for i, amount := range []string{"2000", "3000"} {
			for _, b := range m.backends {
				b.replaceText("1000", amount)
			}
			ar, stop := s.start(m.source())
			pass(time.Minute)
			ar.Recheck()
			pass(time.Minute)
			s.count("timelines", len(s.timelines()), i+2)
			s.restoresBlob(tid, "contract")
			s.alerts(ar, archive.AlertBlobsDiffer)
			s.ok(stop())
			pass(8 * day)
		}
	})
}

func TestBaseWarnsOfTheBlobsThatForeignFilesReplace(t *testing.T) {
	withSite(t, func(s *site) {
		s.storeBlob("contract")
		m := newFickleMirror(s.db, s.db)
		s.ok(s.sync(m, "site"))
		var log bytes.Buffer
		s.cfg.Logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
		s.ok(s.sync(m.in("equal", "equal"), "site"))
		s.count("bytes of warnings", log.Len(), 0)
		run := s.timelines()[0].Run
		m.setBlobs("new", "new")
		s.ok(s.sync(m.in("foreign", "foreign"), "site"))
		if !strings.Contains(log.String(), "blobs=1") || !strings.Contains(log.String(), "-run "+run) {
			s.Errorf("the warnings are %q", &log)
		}
		s.restores(archive.Target{Run: run}, s.db)
	})
}

// The source is restored to a state between two packs to one time. Its horizon is that of the newest base, which
// nevertheless lacks one of its objects.
func TestRestoredSourceDoesNotContinueABaseThatWasPackedAgain(t *testing.T) {
	withSite(t, func(s *site) {
		s.cfg.NoExpire, s.cfg.Retention = true, time.Hour
		_, stop := s.run()
		var restored storage.Storage
		s.packedTwice(func() {
			pass(3 * time.Hour)
			restored = s.clone(storage.MaxTID)
		})
		pass(3 * time.Hour)
		s.ok(stop())

		s.failPart(0, errStore)
		m := newFickleMirror(restored).in("restored", "")
		_, stop = s.start(m.source())
		later := s.commit(restored, "later")
		pass(time.Minute)
		s.fails(stop(), errStore, "")
		if _, err := s.restore(archive.Target{At: later}); err == nil {
			s.Error("a commit is restorable on a base that lacks an object of the source")
		}
		s.store.setHook(nil)
		s.ok(s.sync(m, "site"))
		s.restores(archive.Target{}, restored)
	})
}

func TestExpirySparesTheBlobsThatAPendingBaseReuses(t *testing.T) {
	withSite(t, func(s *site) {
		s.cfg.NoExpire = true
		tid, m := s.storeBlob("contract"), newFickleMirror(s.db, s.db)
		s.ok(s.sync(m, "site"))
		m.in("converted", "converted").setBlobs("THE CONTRACT", "THE CONTRACT")
		pass(time.Hour)
		s.ok(s.sync(m, "site"))
		_, err := s.open().Verify(s.Context(), archive.VerifyOptions{})
		s.ok(err)
		pass(3 * time.Hour)

		m.in("taken back", "converted").setBlobs("contract", "contract")
		expire := sync.OnceValue(func() error {
			_, err := s.open().Expire(s.Context(), archive.ExpireOptions{Retention: time.Hour})
			return err
		})
		s.store.setHook(func(op, key string) error {
			if op == "put" && strings.Contains(key, "/000000-") { // the first part, which names the blob
				return expire()
			}
			return nil
		})
		s.ok(s.sync(m, "site"))
		s.count("bases after the first has expired", len(s.store.keys("manifest")), 2)
		s.count("blobs that had to be uploaded again", len(s.store.called("put blobs/")), 0)
		s.restoresBlob(tid, "contract")
	})
}
