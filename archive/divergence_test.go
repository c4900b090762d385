package archive_test

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// txnEdit changes a transaction, and returns its records.
type txnEdit func(*storage.Meta, []storage.Record) []storage.Record

func editDescription(m *storage.Meta, records []storage.Record) []storage.Record {
	m.Description = []byte("edited")
	return records
}

func editUser(m *storage.Meta, records []storage.Record) []storage.Record {
	m.User = []byte("edited")
	return records
}

func addRecord(m *storage.Meta, records []storage.Record) []storage.Record {
	return append(records, storage.Record{OID: 9, TID: m.TID, Data: []byte(storagetest.Pickled("added"))})
}

func dropRecord(_ *storage.Meta, records []storage.Record) []storage.Record { return records[1:] }

func editData(text string) txnEdit {
	return func(_ *storage.Meta, records []storage.Record) []storage.Record {
		records[0].Data = []byte(storagetest.Pickled(text))
		return records
	}
}

// commitAccounts stores two objects that hold "1000".
func (s *site) commitAccounts() storage.TID {
	pass(time.Second)
	return storagetest.Commit(s, s.db, map[storage.OID]string{5: storagetest.Pickled("1000"), 6: storagetest.Pickled("1000")})
}

// edited returns a copy of the database in which edit, unless it is nil, has changed one transaction.
func (s *site) edited(tid storage.TID, edit txnEdit) storage.Storage {
	s.Helper()
	db, err := s.copyOf(func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range s.db.Iterate(s.Context(), 0, storage.MaxTID) {
			if s.ok(err); txn.TID == tid && edit != nil {
				var records []storage.Record
				for r, err := range txn.Records {
					s.ok(err)
					records = append(records, r)
				}
				txn = &storage.Transaction{Meta: txn.Meta}
				records = edit(&txn.Meta, records)
				txn.Records = func(yield func(storage.Record, error) bool) {
					slices.Values(records)(func(r storage.Record) bool { return yield(r, nil) })
				}
			}
			if !yield(txn, nil) {
				return
			}
		}
	})
	s.ok(err)
	return db
}

func TestSourceWithAnotherLastTransactionGetsANewBase(t *testing.T) {
	t.Parallel()
	for name, edit := range map[string]txnEdit{"description": editDescription, "more records": addRecord, "fewer records": dropRecord} {
		for _, backends := range []int{1, 2} {
			t.Run(fmt.Sprint(name, " on ", backends), func(t *testing.T) {
				withSite(t, func(s *site) {
					s.commit(s.db, "first")
					db := s.edited(s.commitAccounts(), edit)
					s.ok(s.sync(s.db, "site"))
					s.ok(s.sync(newFickleMirror(slices.Repeat([]storage.Storage{db}, backends)...), "site"))
					s.restores(archive.Target{}, db)
				})
			})
		}
	}
}

func TestUnconfirmedDifferenceReachesNoBase(t *testing.T) {
	t.Parallel()
	for name, backends := range map[string][]txnEdit{
		"description":                   {editDescription},
		"user":                          {editUser},
		"more records":                  {addRecord},
		"fewer records":                 {dropRecord},
		"two differ in their data":      {editData("2000"), editData("3000")},
		"two differ in their metadata":  {editDescription, editUser},
		"one of two has another length": {editData("two thousand"), editData("3000")},
		"two agree, and one is intact":  {editData("2000"), editData("2000"), nil},
	} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(s *site) {
				tid := s.commitAccounts()
				s.commit(s.db, "last")
				s.ok(s.sync(s.db, "site"))
				var dbs []storage.Storage
				for _, edit := range backends {
					dbs = append(dbs, s.edited(tid, edit))
				}
				m := newFickleMirror(dbs...)
				ar, stop := s.start(m.source()) // verifies
				s.alerts(ar, archive.AlertCorrupt)
				s.ok(stop())
				// A base takes the archived data, but cannot correct which objects a transaction has.
				if err := s.sync(m.in("next", ""), "site"); (err != nil) != strings.HasSuffix(name, "records") {
					s.Errorf("the next base returns %v", err)
				}
				s.restores(archive.Target{}, s.db)
			})
		})
	}
}

func TestBackendThatDiffersEverywhereGetsNoRoutineBase(t *testing.T) {
	withSite(t, func(s *site) {
		for range 101 {
			s.commit(s.db, "1000")
		}
		s.commit(s.db, "last")
		m := newFickleMirror(s.db)
		s.ok(s.sync(m, "site"))
		m.replaceText("1000", "9000")
		if err := s.sync(m.in("next", ""), "site"); err == nil {
			s.Error("the difference is not reported")
		}
		s.restores(archive.Target{}, s.db)
	})
}

func TestOpenRunEndsWhenTheSourceNoLongerContinuesIt(t *testing.T) {
	t.Parallel()
	// Each change returns the new source, and a transaction that it has made unrestorable, if any.
	for name, change := range map[string]func(s *site, m *fickleMirror, first storage.TID) (storage.Storage, storage.TID){
		"reverted": func(s *site, _ *fickleMirror, first storage.TID) (storage.Storage, storage.TID) {
			db := s.clone(first)
			s.commit(db, "unaware")
			return db, 0
		},
		"converted": func(_ *site, m *fickleMirror, _ storage.TID) (storage.Storage, storage.TID) {
			m.in("converted", "converted").setBlobs("new")
			return m, 0
		},
		"packed": func(s *site, m *fickleMirror, _ storage.TID) (storage.Storage, storage.TID) {
			lost := s.commit(s.db, "packed away")
			s.pack(s.db, s.commit(s.db, "last"))
			return m, lost
		},
		"packed while it is read": func(s *site, m *fickleMirror, _ storage.TID) (storage.Storage, storage.TID) {
			lost, last := s.commit(s.db, "packed away", "one"), s.commit(s.db, "last", "two")
			pack := sync.OnceFunc(func() {
				s.ok(s.db.(storage.Packer).Pack(s.Context(), storage.PackOptions{Through: last}))
			})
			m.editRecords(func(*storage.Record) { pack() })
			return m, lost
		},
	} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(s *site) {
				m, ar := newFickleMirror(s.db), s.archiver()
				first := s.commitAccounts()
				s.commit(s.db, "second", "contract")
				s.ok(ar.Sync(s.Context(), m.source()))
				db, lost := change(s, m, first)
				s.ok(ar.Sync(s.Context(), archive.Source{Storage: db, ID: "site"}))
				if s.restores(archive.Target{}, db); lost != 0 {
					s.wantRestorable(lost, false)
				}
			})
		})
	}
}

func TestOpenRunEndsWhenAnotherMirrorOwnsTheArchive(t *testing.T) {
	withSite(t, func(s *site) {
		ar, source := s.archiver(), archive.Source{Storage: s.db, ID: "site"}
		successor := s.clone(s.commit(s.db, "first"))
		s.ok(ar.Sync(s.Context(), source))
		s.ok(s.open().Adopt(s.Context(), "successor"))
		s.ok(s.sync(successor, "successor"))
		s.removeKeys("runs/00000002") // the adoption
		s.commit(s.db, "unaware")
		s.fails(ar.Sync(s.Context(), source), archive.ErrForeign, "another owner")
		s.restores(archive.Target{}, successor)
	})
}

func TestClaimFailsIfTheOwnerHasUploadedSince(t *testing.T) {
	withSite(t, func(s *site) {
		ar, source := s.archiver(), archive.Source{Storage: s.db, ID: "site"}
		s.commit(s.db, "first")
		s.ok(ar.Sync(s.Context(), source))
		s.commit(s.db, "second")
		var claim *archive.Claim
		s.store.setHook(func(op, key string) error {
			if op == "put" && strings.HasPrefix(key, "log/") {
				s.adopt()
				claim = s.claim()
			}
			return nil
		})
		s.ok(ar.Sync(s.Context(), source))
		s.fails(claim.Adopt(s.Context()), archive.ErrForeign, "has written")
	})
}

func TestAdoptionAdmitsOnlyOneClaimant(t *testing.T) {
	withSite(t, func(s *site) {
		s.threeSegments()
		s.adopt()
		claim := s.claim()
		s.ok(errors.Join(claim.Ask(s.Context()), claim.Adopt(s.Context())))
		_, err := s.open().NewClaim(s.Context())
		s.fails(err, archive.ErrForeign, "only an operator")
	})
}

func TestAdoptionBeforeTheImageExplainsNoLoss(t *testing.T) {
	withSite(t, func(s *site) {
		s.ok(s.open().Adopt(s.Context(), "site"))
		image, run := s.revert()
		s.ok(s.sync(image, "site"))
		s.undecided(run)
	})
}

// syncDuringManifest makes other archive its source just before the next manifest is stored.
func (s *site) syncDuringManifest(other *archive.Archiver, source archive.Source) {
	var done atomic.Bool
	s.store.setHook(func(op, key string) error {
		if op == "put" && strings.HasSuffix(key, "manifest.json") && !done.Swap(true) {
			return other.Sync(s.Context(), source)
		}
		return nil
	})
}

func TestEarlierRunKeepsThePartsThatItsSuccessorIsWriting(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "first")
		m, earlier := newFickleMirror(s.db), s.archiver()
		s.ok(s.sync(m, "site"))
		s.failPart(0, errStore)
		s.fails(earlier.Sync(s.Context(), m.in("restored", "").source()), errStore, "")
		s.syncDuringManifest(earlier, m.source())
		s.ok(s.sync(m, "site"))
		_, err := s.open().Verify(s.Context(), archive.VerifyOptions{Full: true})
		s.ok(err)
	})
}

func TestCloneKeepsThePartsThatTheOriginalIsWriting(t *testing.T) {
	withSite(t, func(s *site) {
		original, production := s.archiver(), archive.Source{Storage: s.db, ID: "site"}
		clone, staging := s.archiver(), archive.Source{Storage: s.clone(s.commit(s.db, "first")), ID: "site"}
		s.commit(s.db, "second")
		s.ok(original.Sync(s.Context(), production))
		s.failPart(0, errStore)
		s.fails(clone.Sync(s.Context(), staging), errStore, "")
		s.commit(s.db, "third")
		s.ok(original.Sync(s.Context(), production))
		s.removeKeys("/000000-")
		pass(time.Hour)
		s.syncDuringManifest(clone, staging)
		s.ok(original.Sync(s.Context(), production))
		s.restores(archive.Target{Run: original.Status().Run}, s.db)
	})
}

func TestDatabaseThatSharesOnlyATidIsRefused(t *testing.T) {
	t.Parallel()
	for name, edit := range map[string]txnEdit{"description": editDescription, "user": editUser} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(s *site) {
				other := s.edited(s.commitAccounts(), edit)
				s.ok(s.sync(s.db, "site"))
				s.fails(s.sync(other, "site"), archive.ErrForeign, "another database")
			})
		})
	}
}

func TestVerificationFindsATransactionThatOnlyOneSideHas(t *testing.T) {
	t.Parallel()
	for name, archiveLacks := range map[string]bool{"the source": true, "the archive": false} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(s *site) {
				s.commit(s.db, "first")
				tid := s.commitAccounts()
				s.commit(s.db, "last")
				archived := s.db
				source, err := s.copyOf(func(yield func(*storage.Transaction, error) bool) {
					s.db.Iterate(s.Context(), 0, storage.MaxTID)(func(txn *storage.Transaction, err error) bool {
						return txn.TID == tid || yield(txn, err)
					})
				})
				if s.ok(err); archiveLacks {
					archived, source = source, archived
				}
				s.ok(s.sync(archived, "site"))
				_, err = s.open().Verify(s.Context(), archive.VerifyOptions{Source: source})
				s.fails(err, archive.ErrDamaged, tid.String())
			})
		})
	}
}

func TestListedLossIsNotExplainedByALaterForcedStart(t *testing.T) {
	withSite(t, func(s *site) {
		image, run := s.revert()
		s.ok(s.sync(image, "site"))
		s.ok(s.archiver().Sync(s.Context(), archive.Source{Storage: image, ID: "site", Forced: true}))
		s.undecided(run)
	})
}

func TestRestoredSourceDoesNotContinueABaseThatIsPackedFurther(t *testing.T) {
	withSuperseded(t, func(s *superseded) {
		s.ok(s.tryExpire())
		s.failPart(0, errStore)
		_, stop := s.start(newFickleMirror(s.unpacked).in("restored", "").source())
		later := s.commit(s.unpacked, "later")
		_ = stop() // it has no base
		s.wantRestorable(later, false)
	})
}

func TestIdleSyncNoticesLaterCommitsInItsOwnRun(t *testing.T) {
	withSite(t, func(s *site) {
		ar, source := s.archiver(), archive.Source{Storage: s.db, ID: "site"}
		future := s.clone(s.commit(s.db, "yesterday"))
		s.ok(ar.Sync(s.Context(), source))
		s.commit(future, "today")
		run, key := ar.Status().Run, s.added("log/", future)
		s.store.set("log/"+run+"/"+path.Base(key), s.store.snapshot()[key].data)
		s.removeKeys("/00000002-")
		pass(time.Hour)
		s.ok(ar.Sync(s.Context(), source))
		s.undecided(run)
	})
}

func TestLateUploadOfAFencedLeaderDoesNotHideTheBaseOfItsSuccessor(t *testing.T) {
	withSite(t, func(s *site) {
		fenced, source := s.archiver(), archive.Source{Storage: s.db, ID: "site", Term: 1}
		restored := newFickleMirror(s.clone(s.commit(s.db, "first"))).in("restored", "")
		s.ok(fenced.Sync(s.Context(), source))
		s.commit(s.db, "discarded")
		pass(time.Second)
		s.ok(s.archiver().Sync(s.Context(), archive.Source{Storage: restored, ID: "site", Term: 2}))
		s.ok(fenced.Sync(s.Context(), source))
		s.restores(archive.Target{}, restored)
	})
}

func TestFirstBaseIsNotResumedWithUnusableParts(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*site, storage.TID) (id string){
		"corrupt": func(s *site, _ storage.TID) string {
			s.store.set(s.store.keys(".tar.zst")[0], []byte("junk"))
			return "site"
		},
		"of another mirror": func(s *site, tid storage.TID) string {
			s.db = s.edited(tid, addRecord)
			s.adopt()
			return "other"
		},
	} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(s *site) {
				tid := s.commitAccounts()
				s.failRequests("put", "manifest", errStore)
				s.fails(s.sync(s.db, "site"), errStore, "")
				s.store.setHook(nil)
				id := change(s, tid)
				s.ok(s.sync(s.db, id))
				s.restores(archive.Target{}, s.db)
			})
		})
	}
}

// suppliesNothing checks that a repair of the source gets no version of a transaction.
func (s *site) suppliesNothing(ar *archive.Archiver, tid storage.TID) {
	s.Helper()
	if v, err := compare.FirstVersion(ar.Iterate(s.Context(), tid, tid)); v != nil || err != nil {
		s.Errorf("a repair gets %+v, %v", v, err)
	}
}

func TestOutdatedArchiveRepairsNothingEvenBeforeItsNextRun(t *testing.T) {
	withSite(t, func(s *site) {
		tid := s.commitAccounts()
		s.commit(s.db, "last")
		s.ok(s.sync(s.db, "site"))
		converted := s.edited(tid, editData("2000"))
		s.failRequests("put", "runs/00000003", errStore)
		ar, _ := s.start(newFickleMirror(converted, converted).source())
		s.suppliesNothing(ar, tid)
	})
}

func TestTimelineFromBeforeAnAdoptionRepairsNoSourceWithoutGenerations(t *testing.T) {
	withSite(t, func(s *site) {
		image, _ := s.revert()
		discarded, ar := s.timelines()[0].Last, s.archiver()
		s.adopt()
		s.ok(ar.Sync(s.Context(), archive.Source{Storage: image, ID: "site"}))
		s.suppliesNothing(ar, discarded)
	})
}
