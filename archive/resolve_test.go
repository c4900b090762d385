package archive_test

import (
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/storage"
)

func TestTimeInADamagedTimelineIsNotRestoredFromAnother(t *testing.T) {
	withSite(t, func(s *site) {
		tids := s.threeSegments()
		s.store.set(s.store.keys("log/")[1], nil)
		pass(time.Hour)
		s.ok(s.sync(s.clone(tids[0]), "site"))
		_, err := s.restore(archive.Target{At: tids[2] + 1})
		s.fails(err, archive.ErrDamaged, "missing")
	})
}

func TestEarlyBaseOfATimelineThatLacksTheTransactionIsNotUsed(t *testing.T) {
	withSite(t, func(s *site) {
		image, _ := s.revert()
		last := s.commit(image, "new timeline")
		s.pack(image, last)
		pass(time.Hour)
		s.ok(s.sync(image, "site"))
		s.restores(archive.Target{At: last, BaseBefore: last}, image)
	})
}

func TestCorruptPartIsNotReplacedByOneThatLacksRevisions(t *testing.T) {
	withSuperseded(t, func(s *superseded) {
		s.store.corrupt(s.oldPart)
		_, err := s.restore(archive.Target{FullHistory: true})
		s.fails(err, archive.ErrDamaged, s.oldPart)
	})
}

func TestBaseWithoutAManifestRestoresNothingBeforeItsHorizon(t *testing.T) {
	withSite(t, func(s *site) {
		incomplete := s.commit(s.db, "packed away", "kept")
		s.pack(s.db, s.commit(s.db, "last"))
		s.ok(s.sync(s.db, "site"))
		s.removeCopies()
		s.removeKeys("manifest")
		s.restores(archive.Target{}, s.db)
		s.wantRestorable(incomplete, false)
	})
}

// An undo of such a transaction could refer to a revision that the base lacks.
func TestTransactionsThatWerePackedDuringTheBaseAreRestoredAsPacked(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "first")
		last, m := s.commit(s.db, "last"), newFickleMirror(s.db)
		pack := sync.OnceFunc(func() { s.pack(s.db, last) })
		m.editRecords(func(*storage.Record) { pack() })
		s.ok(s.sync(m, "site"))
		db, err := s.restore(archive.Target{})
		s.ok(err)
		for txn, err := range db.Iterate(s.Context(), 0, last) {
			if s.ok(err); txn.Status != storage.StatusPacked {
				s.Errorf("transaction %v is not packed", txn.TID)
			}
		}
	})
}

func TestSegmentWithTheContentsOfAnotherIsDamaged(t *testing.T) {
	t.Parallel()
	t.Run("with the same transactions", func(t *testing.T) {
		withSuperseded(t, func(s *superseded) {
			s.store.set(s.store.keys("log/")[0], s.store.snapshot()[s.newPart].data)
			_, err := s.restore(archive.Target{FullHistory: true})
			s.fails(err, archive.ErrDamaged, "checksum")
		})
	})
	t.Run("before its records are read", func(t *testing.T) {
		withSite(t, func(s *site) {
			s.threeSegments()
			log := s.store.keys("log/")
			s.store.set(log[1], s.store.snapshot()[log[0]].data)
			p, err := s.open().Resolve(s.Context(), archive.Target{})
			s.ok(err)
			_, err = p.Check(s.Context())
			s.fails(err, archive.ErrDamaged, log[1])
		})
	})
}

func TestBlobOfTheWrongLengthIsNotRestored(t *testing.T) {
	withSite(t, func(s *site) {
		s.storeBlob("contract")
		key := s.added("blobs/", s.db)
		p, err := s.open().Resolve(s.Context(), archive.Target{})
		s.ok(err)
		for _, stored := range []string{"con", "contract, extended"} {
			s.store.set(key, []byte(stored))
			_, err = s.copyOf(p.Iterate(s.Context(), 0, storage.MaxTID))
			s.fails(err, archive.ErrDamaged, key)
		}
	})
}

func TestFailedRequestIsNeverTakenForAMissingObject(t *testing.T) {
	withSuperseded(t, func(s *superseded) {
		s.failEachRequest(func() error {
			a, err := archive.Open(s.Context(), s.store, s.cfg.Options)
			if err != nil {
				return err
			}
			p, err := a.Resolve(s.Context(), archive.Target{FullHistory: true, AllowMissingBlobs: true})
			if err == nil {
				_, err = p.Check(s.Context())
			}
			return err
		}, func(err error) { s.fails(err, errStore, "") })
	})
}

func TestVerificationThatMissesACorruptBlobIsNoSuccess(t *testing.T) {
	withSite(t, func(s *site) {
		s.storeBlob("contract")
		s.store.corrupt(s.added("blobs/", s.db))
		a := s.open()
		s.failEachRequest(func() error {
			_, err := a.Verify(s.Context(), archive.VerifyOptions{})
			return err
		}, func(err error) {
			if err == nil {
				s.Fatal("the verification succeeds")
			}
		})
	})
}

func TestLostRunIsBridgedToItsOwnTimeline(t *testing.T) {
	withSite(t, func(s *site) {
		image, _ := s.revert()
		s.commit(image, "another timeline")
		s.ok(s.sync(image, "site"))
		s.commit(s.db, "continued")
		s.ok(s.sync(s.db, "site"))
		s.removeCopies()
		s.removeKeys("runs/00000004")
		s.restores(archive.Target{}, s.db)
	})
}

func TestReaderThatFollowsAMergeDoesNotEndAtALaterGap(t *testing.T) {
	withSite(t, func(s *site) {
		s.threeSegments()
		through := s.commit(s.db, "lost")
		lost := s.added("log/", s.db)
		s.commit(s.db, "last")
		s.ok(s.sync(s.db, "site"))
		p, err := s.open().Resolve(s.Context(), archive.Target{})
		s.ok(err)
		for range 2 {
			pass(time.Hour)
			s.ok(s.tryExpire())
		}
		s.store.set(lost, nil)
		_, err = s.copyOf(p.Iterate(s.Context(), 0, through))
		s.fails(err, archive.ErrDamaged, "missing")
	})
}

// A cut by tid would repeat the first transaction.
func TestPartWhoseTidsStepBackReplacesNoSegment(t *testing.T) {
	withSite(t, func(s *site) {
		early, late := s.commit(s.db, "early"), s.commitAccounts()
		db, err := filestorage.Open(s.Context(), filepath.Join(s.TempDir(), "Data.fs"), filestorage.Options{})
		s.ok(err)
		defer db.Close()
		_, err = logcopy.AppendAll(s.Context(), db, 0, func(yield func(*storage.Transaction, error) bool) {
			for _, tid := range []storage.TID{late, early} {
				for txn, err := range s.db.Iterate(s.Context(), tid, tid) {
					if txn.StepsBack = tid == early; !yield(txn, err) {
						return
					}
				}
			}
		})
		s.ok(err)
		s.ok(s.sync(db, "site"))
		s.commit(db, "in the log")
		segment := s.added("log/", db)
		s.ok(s.sync(newFickleMirror(db).in("restored", ""), "site"))
		s.store.corrupt(segment)
		p, err := s.open().Resolve(s.Context(), archive.Target{FullHistory: true})
		s.ok(err)
		var tids []storage.TID
		for txn, err := range p.Iterate(s.Context(), 0, storage.MaxTID) {
			if err != nil {
				s.fails(err, archive.ErrDamaged, "")
				return
			}
			tids = append(tids, txn.TID)
		}
		s.Errorf("the restore yields %v", tids)
	})
}
