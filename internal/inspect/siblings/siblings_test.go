package siblings_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/server/process/autopack"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Without rule K13: The client calls the storage by another name, and the pack removes a moved item.
func TestAMovedItemStaysAndOtherGarbageLeaves(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		a.put(objects{1: near(2), 2: near(), 3: near(), 4: near(), 5: far(5)})
		b.put(objects{0: far(1, 1), 1: listed('w', 4, nil)})
		estimate, err := a.EstimatePack(s.Context(), storage.PackOptions{Through: storage.MaxTID, GC: true})
		if err != nil || estimate.Objects != 3 {
			s.Errorf("the estimate is %+v, %v", estimate, err)
		}
		var kept map[string]int64
		a.before(storagetest.CallSwitch, func() { kept = a.Status().Pack.Kept })
		s.must(a.pack())
		a.want(1, 2)
		if diff := cmp.Diff(kept, map[string]int64{"b": 2}); diff != "" {
			s.Errorf("kept (-got +want):\n%s", diff)
		}
	})
}

// Without rule K14: The pack judges the other database at its own pack time, and an undo there dangles.
func TestAnItemStaysWhileItsDeletionCanBeUndone(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		a.put(objects{1: near()})
		b.put(objects{0: far(1)})
		b.put(objects{0: near()})
		a.put(objects{0: near()})
		s.must(a.pack())
		a.want(1)
		s.must(errors.Join(b.pack(), a.pack()))
		a.want()
	})
}

func TestACycleAcrossDatabasesLeavesAfterTwoRounds(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		a.put(objects{0: near(3), 1: far(1), 2: far(2), 3: far(2)})
		b.put(objects{1: far(1), 2: far(2)})
		s.must(errors.Join(a.pack(), b.pack(), a.pack(), b.pack()))
		a.want(2, 3)
		b.want(2)
	})
}

// moved returns the second half of a move of object 1 from a to b.
func moved(a, b *database) storage.Txn {
	a.put(objects{0: near(1), 1: near(), 2: near()})
	first, second := a.vote(near()), b.vote(far(1))
	if _, err := first.Finish(a.T.Context()); err != nil {
		a.T.Fatal(err)
	}
	return second
}

// Without rule K15: A move has finished in its source but not in its target, and the pack removes the item.
func TestAPackWaitsForTheSecondHalfOfAMove(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		second := moved(a, b)
		wait := a.startPack()
		a.put(objects{3: near()}) // commits do not wait
		_, err := second.Finish(s.Context())
		s.must(errors.Join(err, wait()))
		a.want(1, 3)
	})
}

func TestAPackWaitsForAVoteThatAStandbyRepeats(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		s.must(moved(a, b).Abort(s.Context()))
		s.restart(true)
		wait := a.startPack()
		release := s.tracker.Mirror("b").Hold()
		time.Sleep(time.Minute)
		b.put(objects{0: far(1)})
		release()
		s.must(wait())
		a.want(1)
	})
}

func TestAnIdleClusterCanBePackedAfterATakeover(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		a.put(objects{1: near()})
		s.restart(true)
		s.must(a.pack())
		a.want()
	})
}

func TestAVoteThatNeverEndsKeepsAllGarbage(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		second := moved(a, b)
		wantUnknown(a, "b")
		a.want(1, 2)
		s.must(second.Abort(s.Context()))
	})
}

// wantUnknown packs db, which must name the storage that it cannot search.
func wantUnknown(db *database, name string) {
	db.T.Helper()
	if p := db.packed(); p.Unreadable != name || p.Advice == "" {
		db.T.Errorf("the pack names the storage %q, with the advice %q", p.Unreadable, p.Advice)
	}
}

// Without rule K16: The reference moves from c to b after b was read, and a pack of c erases it before c is read.
func TestAReferenceThatMovesDuringTheSearchIsFound(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		c := s.dbs["c"]
		a.put(objects{1: near(), 2: near()})
		c.put(objects{0: far(1)})
		var second storage.Txn
		s.must(s.set.Watch().Close()) // the surveys are complete, so that only the search reads b
		b.before(storagetest.CallIterate, func() {
			c.before(storagetest.CallIterate, func() {
				second = b.vote(far(1))
				c.put(objects{0: near()})
				s.must(c.pack())
			})
		})
		wait := a.startPack()
		_, err := second.Finish(s.Context())
		s.must(errors.Join(err, wait()))
		a.want(1)
	})
}

// Without rule K17: An undo revives the path from a through b back to a, which a's backends cannot follow.
func TestAnUndoDuringThePackKeepsWhatItRevives(t *testing.T) {
	for _, call := range []storagetest.Call{storagetest.CallStagePack, storagetest.CallRelinked} {
		t.Run(string(call), func(t *testing.T) {
			simulate(t, func(s *site, a, b *database) {
				a.put(objects{0: far(1), 1: near(), 2: near()})
				b.put(objects{1: far(1)})
				s.must(b.pack())
				deletion := a.put(objects{0: near()})
				a.before(call, func() { a.undo(deletion) })
				s.must(a.pack())
				a.want(1)
			})
		})
	}
}

// unstaged hides that a backend can prepare a pack, as a nested mirror cannot.
type unstaged struct {
	storage.Storage
	storage.GarbageFinder
}

func TestAPackThatIsNotStagedKeepsAMovedItem(t *testing.T) {
	hide := func(db *database) {
		open := db.Config.Backends[0].Open
		db.Config.Backends[0].Open = func(ctx context.Context) (storage.Storage, error) {
			s, err := open(ctx)
			return unstaged{s, s.(storage.GarbageFinder)}, err
		}
	}
	simulateWith(t, hide, func(s *site, a, b *database) {
		a.put(objects{1: near(), 2: near()})
		b.put(objects{0: far(1)})
		s.must(a.pack())
		a.want(1)
	})
}

func TestAnItemThatIsLinkedAgainDuringThePackStays(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		a.put(objects{1: near(2), 2: near(), 3: near()})
		a.before(storagetest.CallStagePack, func() { b.put(objects{0: far(1)}) })
		s.must(a.pack())
		a.want(1, 2)
	})
}

// Without rule K18: The pack takes a database that is down for one without references.
func TestNoGarbageLeavesWhileASiblingIsDown(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		replaced := a.put(objects{0: near(), 1: near()})
		b.put(objects{0: far(1)})
		b.Backend("b1").CutOff()
		b.Backend("b2").CutOff()
		wantUnknown(a, "b")
		if rev, _ := a.LoadBefore(s.Context(), 0, replaced); rev.Data != nil {
			s.Error("the pack has kept an old revision")
		}
		a.want(1)
	})
}

// Its disks may be full, and only the pack can free them.
func TestASiblingThatCannotCommitDoesNotPreventAPack(t *testing.T) {
	simulateWith(t, func(db *database) { db.Config.WriteQuorum = 2 }, func(s *site, a, b *database) {
		a.put(objects{1: near(), 2: near()})
		b.put(objects{0: far(1)})
		b.Backend("b1").CutOff()
		s.must(a.pack())
		a.want(1)
	})
}

func TestAPackThatIsRepeatedAfterACrashKeepsAMovedItem(t *testing.T) {
	simulateWith(t, func(db *database) { db.Config.AutoRecover = 0 }, func(s *site, a, b *database) {
		a.put(objects{1: near(), 2: near()})
		b.put(objects{0: far(1)})
		a.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallSwitch, Hook: a.Die})
		a.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallSwitch})
		if a.pack() == nil {
			s.Fatal("the pack has survived the crash")
		}
		a.want(1, 2)
		s.restart(false)
		synctest.Wait()
		a.want(1)
	})
}

func TestAnEqualOIDDoesNotKeepWhatAFailedPackHasLeftOver(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		a.put(objects{1: near(), 2: near()})
		b.put(objects{0: far(2)})
		a.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallStagePack, Times: 1})
		if a.pack() == nil {
			s.Fatal("the pack has not failed")
		}
		s.dbs["c"].put(objects{0: near(1), 1: near()})
		b.put(objects{1: far(1)})
		s.must(a.pack())
		a.want(2)
		a.WantInSync("b1", "b2")
	})
}

// A site that had turned garbage collection off turns it on again, one host at a time.
func TestBackendsStayEqualWhileOneRefusesToRemoveGarbage(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		a.put(objects{1: near()})
		a.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallStagePack, Times: 1, Err: &storage.InvalidError{Op: "pack", Reason: "pack-gc is off"}})
		s.must(a.pack())
		a.want(1)
		s.must(a.pack())
		a.want()
	})
}

func TestUnreadableRecordsMayReferToAnything(t *testing.T) {
	for name, record := range map[string]string{"encrypted": ".eabcdef", "no pickle": "text", "truncated": strings.TrimSuffix(near(), ".")} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(s *site, a, b *database) {
				a.put(objects{1: near(), 2: near()})
				b.put(objects{0: record})
				s.dbs["c"].put(objects{0: far(2)})
				var unreadable string
				a.before(storagetest.CallSwitch, func() { unreadable = a.Status().Pack.Unreadable })
				s.must(a.pack())
				if a.want(1, 2); unreadable != "b" {
					s.Errorf("the pack names the storage %q", unreadable)
				}
				siblings.Configured(&a.Config).SkipUnreadable(true)
				s.must(a.pack())
				a.want(2)
			})
		})
	}
}

func TestDamagedGarbageDoesNotPreventCollection(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		damaged := strings.TrimSuffix(near(), ".")
		a.put(objects{1: damaged})
		b.put(objects{1: damaged})
		s.must(errors.Join(a.pack(), b.pack(), a.pack()))
		a.want()
		b.want()
	})
}

func TestAZEOBackendIsNotLeftToRemoveAMovedItem(t *testing.T) {
	simulateWith(t, func(db *database) { db.MakeZEOLike("b2") }, func(s *site, a, b *database) {
		a.put(objects{0: near(), 1: near()})
		b.put(objects{0: far(1)})
		if _, refused := errors.AsType[*storage.InvalidError](a.pack()); !refused {
			s.Error("the pack was not refused")
		}
		a.want(1)
	})
}

func TestAnUnrelatedDatabaseIsReadOnce(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		for range 9 {
			b.put(objects{0: near()})
		}
		s.dbs["c"].put(objects{0: far(2)})
		before := b.countReads()
		for range 3 {
			a.put(objects{1: near(), 2: near()})
			s.must(a.pack())
			a.want(2)
		}
		if n := b.countReads() - before; n != 10 {
			s.Errorf("%d reads of a log with 10 transactions", n)
		}
	})
}

func TestTheScheduleCollectsTheGarbageOfAnIdleMirror(t *testing.T) {
	simulateWith(t, (*database).keepNotes, func(s *site, a, b *database) {
		a.put(objects{1: far(1)})
		b.put(objects{1: far(1)})
		s.must(errors.Join(a.pack(), b.pack()))
		a.want(1)
		defer s.awaitScheduledPack(a).Close()
		a.want()
	})
}

func (s *site) awaitScheduledPack(db *database) *autopack.Scheduler {
	calendar, err := autopack.ParseCalendar("daily 01:05 UTC") // simulated time starts at midnight
	s.must(err)
	scheduler, err := autopack.New(autopack.Config{Mirror: db.Mirror, Schedule: autopack.Schedule{Calendar: calendar, Retention: time.Hour}})
	s.must(err)
	<-time.After(70 * time.Minute)
	return scheduler
}

func TestAScheduledPackThatCannotSearchASiblingWarns(t *testing.T) {
	simulateWith(t, (*database).keepNotes, func(s *site, a, b *database) {
		a.put(objects{1: near()})
		s.must(s.dbs["c"].Close())
		scheduler := s.awaitScheduledPack(a)
		defer scheduler.Close()
		if a.want(1); !scheduler.Status().Failing {
			s.Error("the garbage grows without a warning")
		}
		s.declareRightly()
		s.must(a.pack())
		<-time.After(2 * time.Minute)
		if a.want(); scheduler.Status().Failing {
			s.Error("the warning has outlasted its cause")
		}
	})
}
