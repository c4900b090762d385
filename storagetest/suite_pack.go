package storagetest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/storage"
)

func packRules() []rule {
	return subject("pack", needs{has: Packer},
		rule{name: "revisions that were not current at the pack time are dropped", run: packRevisions},
		rule{name: "transactions up to the pack time become packed, later ones stay", run: func(e *env) {
			tids := e.commitTree(4)
			e.pack(tids[1], false)
			for _, txn := range e.log(e.s) {
				want := " "
				if txn.TID <= tids[1] {
					want = "p"
				}
				if txn.Status != want {
					e.Errorf("transaction %v has status %q, want %q", txn.TID, txn.Status, want)
				}
			}
			e.wantLast(tids[3])
		}},
		rule{name: "the log holds what is loadable and nothing else before the pack time", run: func(e *env) {
			tids := e.commitTree(5)
			e.pack(tids[3], true)
			for _, txn := range e.log(e.s) {
				for _, rec := range txn.Records {
					data, err := storage.LoadSerial(e.ctx, e.s, rec.OID, rec.TID)
					if err != nil || string(data) != rec.Data {
						e.Errorf("record %v of the log loads as %q, %v", rec, data, err)
					}
				}
			}
			target := e.open()
			e.must("copy", copyLog(e.ctx, target, e.s, 0))
			if diff := cmp.Diff(e.log(e.s), e.log(target)); diff != "" {
				e.Errorf("a copy of the packed log differs (-want +got):\n%s", diff)
			}
		}},
		rule{name: "packing before everything drops nothing", run: func(e *env) {
			tids := e.commitTree(3)
			want := e.log(e.s)
			for _, through := range []storage.TID{1, tids[0] - 1} {
				e.pack(through, true)
				if diff := cmp.Diff(want, e.log(e.s)); diff != "" {
					e.Errorf("the log differs (-want +got):\n%s", diff)
				}
			}
		}},
		rule{name: "an empty storage can be packed", run: func(e *env) {
			e.pack(testTID(1), true)
			e.wantLast(0)
			e.commitTree(1)
		}},
		rule{name: "packing twice is the same as once", run: func(e *env) {
			tids := e.commitTree(4)
			e.pack(tids[2], true)
			want := e.log(e.s)
			e.pack(tids[2], true)
			e.pack(tids[0], true)
			if diff := cmp.Diff(want, e.log(e.s)); diff != "" {
				e.Errorf("the log differs (-want +got):\n%s", diff)
			}
		}},
		rule{name: "commits and conflict detection work afterwards", run: func(e *env) {
			tids := e.commitTree(3)
			e.pack(tids[2], true)
			next := e.commit(objs(1, Pickled("after the pack")))
			e.wantLoad(1, storage.MaxTID, Pickled("after the pack"), next, 0)
			txn := e.begin(storage.Meta{})
			e.must("Store", txn.Store(e.ctx, 1, tids[2], []byte("late")))
			e.wantConflict(txn, 1, next, tids[2])
		}},
		rule{name: "commits and reads continue during a pack", run: packConcurrently},
		rule{name: "packed transactions cannot be undone, later ones can", needs: needs{has: Undoer}, run: func(e *env) {
			tids := e.commitTree(4)
			e.pack(tids[1], true)
			e.wantUndoLog(0, 10, nil, tids[3], tids[2])
			e.refusedUndo(tids[1])
			e.undo(tids[3])
			e.undo(tids[2])
			e.wantCurrent(1, Pickled("revision 1"))
		}},
		rule{name: "blobs are dropped with their revisions", needs: needs{has: BlobLoader}, run: func(e *env) {
			e.commit(objs(0, Pickled("root", 1)))
			first := e.storeBlob(1, "one")
			second := e.storeBlob(1, "two")
			third := e.storeBlob(1, "three")
			e.pack(second, true)
			e.wantNoBlob(1, first)
			e.wantBlob(1, second, "two")
			e.wantBlob(1, third, "three")
		}},
		rule{name: "data that an undo repeats survives its source", needs: needs{has: Undoer}, run: func(e *env) {
			e.commit(map[storage.OID]string{0: Pickled("root", 1), 1: Pickled("original")})
			second := e.commit(objs(1, Pickled("changed")))
			undone, _ := e.undo(second)
			e.pack(undone, true)
			e.wantLoad(1, storage.MaxTID, Pickled("original"), undone, 0)
			e.wantNotFound(1, undone)
			for _, txn := range e.log(e.s) {
				for _, rec := range txn.Records {
					if rec.OID == 1 && rec.Data != Pickled("original") {
						e.Errorf("the log has %v", rec)
					}
				}
			}
		}},
		rule{name: "packing does not touch an open transaction", run: func(e *env) {
			tids := e.commitTree(3)
			txn := e.staged(objs(1, Pickled("staged before the pack")))
			e.pack(tids[2], true)
			_, err := txn.Vote(e.ctx)
			e.must("Vote", err)
			tid := e.finish(txn)
			e.wantLoad(1, storage.MaxTID, Pickled("staged before the pack"), tid, 0)
		}},
		rule{name: "the result survives a restart", needs: needs{reopen: true}, run: func(e *env) {
			tids := e.commitTree(4)
			e.pack(tids[2], true)
			want := e.log(e.s)
			e.reopen()
			if diff := cmp.Diff(want, e.log(e.s)); diff != "" {
				e.Errorf("the log differs (-want +got):\n%s", diff)
			}
			e.wantLoad(1, storage.MaxTID, Pickled("revision 3"), tids[3], 0)
			e.wantNotFound(1, tids[2])
		}},
	)
}

func (e *env) pack(through storage.TID, gc bool) {
	e.Helper()
	e.must("Pack", e.tryPack(through, gc))
	e.wantLockFree()
}

func (e *env) tryPack(through storage.TID, gc bool) error {
	e.Helper()
	p, err := storage.Can[storage.Packer](e.s)
	e.must("Can", err)
	return p.Pack(e.ctx, storage.PackOptions{Through: through, GC: gc})
}

// commitTree commits n revisions of object 1, the first one together with the root
// that refers to it.
func (e *env) commitTree(n int) []storage.TID {
	e.Helper()
	tids := []storage.TID{e.commit(map[storage.OID]string{0: Pickled("root", 1), 1: Pickled("revision 0")})}
	for i := 1; i < n; i++ {
		tids = append(tids, e.commit(objs(1, Pickled(fmt.Sprint("revision ", i)))))
	}
	return tids
}

func packRevisions(e *env) {
	tids := e.commitTree(6)
	other := e.commit(objs(0, Pickled("root again", 1)))
	for _, gc := range []bool{false, true} {
		e.pack(tids[3], gc)
		for _, before := range []storage.TID{1, tids[0] + 1, tids[2], tids[3]} {
			e.wantNotFound(1, before)
		}
		for i := 3; i < 6; i++ {
			next := storage.TID(0)
			if i < 5 {
				next = tids[i+1]
			}
			e.wantLoad(1, tids[i]+1, Pickled(fmt.Sprint("revision ", i)), tids[i], next)
		}
		// The root's first revision was current at the pack time.
		e.wantLoad(0, other, Pickled("root", 1), tids[0], other)
		e.wantLast(other)
	}
}

// packConcurrently commits and reads while the storage is packed repeatedly.
func packConcurrently(e *env) {
	const commits = 30
	e.commitTree(3)
	stop := make(chan struct{})
	var (
		wg         sync.WaitGroup
		commitsErr error
	)
	wg.Go(func() {
		defer close(stop)
		for i := range commits {
			_, err := transact(e.ctx, e.s, storage.Meta{}, func(txn storage.Txn) error {
				return stage(e.ctx, e.s, txn, map[storage.OID]string{1: Pickled(fmt.Sprint("meanwhile ", i))})
			})
			if err != nil {
				commitsErr = err
				return
			}
		}
	})
	for running := true; running; {
		select {
		case <-stop:
			running = false
		default:
		}
		if err := e.tryPack(e.lastTID(), true); err != nil {
			e.Errorf("Pack: %v", err)
			break
		}
		if _, err := e.s.LoadBefore(e.ctx, 1, storage.MaxTID); err != nil {
			e.Errorf("LoadBefore: %v", err)
			break
		}
	}
	wg.Wait()
	e.must("committing while packing", commitsErr)
	e.wantCurrent(1, Pickled(fmt.Sprint("meanwhile ", commits-1)))
	e.pack(e.lastTID(), true)
	e.wantCurrent(1, Pickled(fmt.Sprint("meanwhile ", commits-1)))
	e.wantCurrent(0, Pickled("root", 1))
}

// stagedRules cover [storage.StagedPacker].
func stagedRules() []rule {
	tree := func(e *env) storage.TID {
		return e.commit(map[storage.OID]string{
			0:  Pickled("root", 1),
			1:  Pickled("child"),
			10: Pickled("garbage", 11),
			11: Pickled("below it", 12),
			12: Pickled("deep"),
			20: Pickled("other garbage"),
		})
	}
	return subject("staged packs", needs{has: StagedPacker},
		rule{
			name:  "nothing changes before Switch, and afterwards the log is packed and has all concurrent commits",
			needs: needs{reopen: true},
			run: func(e *env) {
				through := tree(e)
				e.commit(objs(1, Pickled("child again")))
				before := e.log(e.s)
				staged := e.stage(through, 10, 11, 12, 20)
				if diff := cmp.Diff(before, e.log(e.s)); diff != "" {
					e.Errorf("a staged pack changed the log (-want +got):\n%s", diff)
				}
				e.commit(objs(2, Pickled("meanwhile")))
				e.must("CatchUp", staged.CatchUp(e.ctx))
				last := e.commit(objs(3, Pickled("after that")))
				e.wantPresent(true, 10, 11, 12, 20)
				e.must("Switch", staged.Switch(e.ctx))
				check := func() {
					e.Helper()
					e.wantPresent(false, 10, 11, 12, 20)
					e.wantPresent(true, 0, 1, 2, 3)
					e.wantRecordsOf(0, 1, 2, 3)
					e.wantLast(last)
				}
				check()
				e.must("End", staged.End(e.ctx))
				e.must("End again", staged.End(e.ctx))
				check()
				last = e.commit(objs(2, Pickled("goes on")))
				e.reopen()
				check()
			},
		},
		rule{name: "the result equals that of Pack", run: func(e *env) {
			through := tree(e)
			tid := e.commit(objs(1, Pickled("child again")))
			e.commit(objs(0, Pickled("root again", 1)))
			staged := e.stage(tid, 10, 11, 12, 20)
			e.must("Switch", staged.Switch(e.ctx))
			e.must("End", staged.End(e.ctx))
			got := e.log(e.s)
			e.packDecided(tid, 10, 11, 12, 20)
			e.pack(through, true)
			if diff := cmp.Diff(e.log(e.s), got); diff != "" {
				e.Errorf("the log differs from that of a further pack (-want +got):\n%s", diff)
			}
		}},
		rule{name: "relinked garbage is reported, with its descendants", run: func(e *env) {
			through := tree(e)
			after := e.commit(objs(1, Pickled("child of the pack time", 99)))
			garbage := e.findGarbage(through, nil)
			staged := e.stage(through, garbage...)
			e.wantRelinked(staged, after, true)
			e.commit(objs(1, Pickled("child", 11)))
			e.wantRelinked(staged, after, false, 11, 12)
			if diff := cmp.Diff([]storage.OID{10, 11, 12, 20}, garbage); diff != "" {
				e.Errorf("the garbage was (-want +got):\n%s", diff)
			}
			e.must("End", staged.End(e.ctx))
			if diff := cmp.Diff([]storage.OID{10, 20}, e.findGarbage(through, nil)); diff != "" {
				e.Errorf("now the garbage is (-want +got):\n%s", diff)
			}
		}},
		rule{name: "commits made before decide returns are included and read once", run: func(e *env) {
			through := tree(e)
			staged := e.stage(through, 10, 11, 12, 20)
			decided := 0
			linked, err := staged.Relinked(e.ctx, through, func(context.Context) error {
				decided++
				e.commit(objs(0, Pickled("root", 1, 20)))
				return nil
			})
			e.must("Relinked", err)
			if diff := cmp.Diff([]storage.OID{20}, linked); diff != "" || decided != 1 {
				e.Errorf("decide was called %d times, and the relinked objects differ (-want +got):\n%s", decided, diff)
			}
			e.must("End", staged.End(e.ctx))
		}},
		rule{name: "garbage that is only written again stays garbage", run: func(e *env) {
			through := tree(e)
			staged := e.stage(through, 10, 11, 12, 20)
			again := e.commit(objs(20, Pickled("written again")))
			e.wantRelinked(staged, through, true)
			e.must("Switch", staged.Switch(e.ctx))
			e.must("End", staged.End(e.ctx))
			e.wantLoad(20, storage.MaxTID, Pickled("written again"), again, 0)
			e.wantNotFound(20, again)
		}},
		rule{name: "a revision that an undo repeats is reported", needs: needs{has: Undoer}, run: func(e *env) {
			through := tree(e)
			again := e.commit(objs(20, Pickled("written again")))
			garbage := e.findGarbage(through, nil)
			staged := e.stage(through, garbage...)
			e.wantRelinked(staged, again, true)
			e.undo(again)
			e.wantRelinked(staged, again, false, 20)
			e.must("End", staged.End(e.ctx))
		}},
		rule{name: "a pack that ends without a switch leaves no trace", needs: needs{reopen: true}, run: func(e *env) {
			through := tree(e)
			want := e.log(e.s)
			e.must("End", e.stage(through, 10).End(e.ctx))
			e.stage(through, 20) // closing the storage ends the staged pack
			if diff := cmp.Diff(want, e.log(e.s)); diff != "" {
				e.Errorf("the log changed (-want +got):\n%s", diff)
			}
			e.reopen()
			if diff := cmp.Diff(want, e.log(e.s)); diff != "" {
				e.Errorf("after a restart the log differs (-want +got):\n%s", diff)
			}
			e.packDecided(through, 10, 11, 12, 20)
			e.wantPresent(false, 10, 11, 12, 20)
		}},
		rule{name: "an ended pack rejects further calls", run: func(e *env) {
			through := tree(e)
			staged := e.stage(through, 10, 11, 12, 20)
			e.must("End", staged.End(e.ctx))
			wantErr[*storage.InvalidError](e, "Switch", staged.Switch(e.ctx))
			wantErr[*storage.InvalidError](e, "CatchUp", staged.CatchUp(e.ctx))
			e.wantPresent(true, 10, 20)
		}},
		rule{name: "an error from decide stops the search, and undecided garbage is refused", run: func(e *env) {
			through := tree(e)
			packer, err := storage.Can[storage.StagedPacker](e.s)
			e.must("Can", err)
			_, err = packer.StagePack(e.ctx, storage.PackOptions{Through: through, GC: true})
			wantErr[*storage.InvalidError](e, "StagePack", err)
			staged, stop := e.stage(through, 20), errors.New("stop")
			if _, err := staged.Relinked(e.ctx, through, func(context.Context) error { return stop }); !errors.Is(err, stop) {
				e.Errorf("Relinked: got error %v, want %v", err, stop)
			}
			ctx, cancel := context.WithCancel(e.ctx)
			cancel()
			if err := staged.Switch(ctx); !errors.Is(err, context.Canceled) {
				e.Errorf("Switch: got error %v", err)
			}
			e.wantPresent(true, 20)
			e.must("End", staged.End(e.ctx))
			e.wantLockFree()
		}},
		rule{name: "an empty storage has nothing to do", run: func(e *env) {
			staged := e.stage(storage.MaxTID)
			e.wantRelinked(staged, 0, true)
			e.must("CatchUp", staged.CatchUp(e.ctx))
			tid := e.commit(objs(0, Pickled("root")))
			e.must("Switch", staged.Switch(e.ctx))
			e.must("End", staged.End(e.ctx))
			e.wantLast(tid)
		}},
	)
}

func (e *env) stage(through storage.TID, garbage ...storage.OID) storage.StagedPack {
	e.Helper()
	packer, err := storage.Can[storage.StagedPacker](e.s)
	e.must("Can", err)
	staged, err := packer.StagePack(e.ctx, storage.PackOptions{Through: through, Decided: true, Garbage: garbage})
	e.must("StagePack", err)
	return staged
}

// wantRelinked checks what was linked again, and whether decide is called.
func (e *env) wantRelinked(staged storage.StagedPack, after storage.TID, decides bool, want ...storage.OID) {
	e.Helper()
	decided := false
	linked, err := staged.Relinked(e.ctx, after, func(context.Context) error {
		decided = true
		return nil
	})
	e.must("Relinked", err)
	if !slices.Equal(linked, want) || decided != decides {
		e.Errorf("relinked objects are %v, want %v; decide was called: %v, want %v", linked, want, decided, decides)
	}
}

// estimateRules check that a dry run predicts what the pack drops.
func estimateRules() []rule {
	return subject("pack estimate", needs{has: PackEstimator},
		rule{name: "the estimate matches the pack and changes nothing", run: func(e *env) {
			through := e.commitEstimateHistory()
			opts := storage.PackOptions{Through: through, GC: true}
			estimate := e.estimate(opts)
			// The garbage is object 10 and the cycle of 20 and 21. The pack also drops two
			// revisions of the root, one of 20, and all of the deleted object 2.
			e.wantEstimate(estimate, through, 3, 5)
			e.wantFreed(estimate, opts)
			e.wantPresent(true, 0, 1, 30)
			e.wantPresent(false, 2, 10, 20, 21)
			e.wantEstimate(e.estimate(opts), through, 0, 0)
		}},
		rule{name: "garbage is not counted without garbage collection", run: func(e *env) {
			through := e.commitEstimateHistory()
			opts := storage.PackOptions{Through: through}
			estimate := e.estimate(opts)
			e.wantEstimate(estimate, through, 0, 5)
			e.wantFreed(estimate, opts)
			e.wantPresent(true, 0, 1, 10, 20, 21, 30)
		}},
		rule{name: "only decided garbage is counted", run: func(e *env) {
			through := e.commitEstimateHistory()
			opts := storage.PackOptions{Through: through, Decided: true, Garbage: []storage.OID{10, 99}}
			estimate := e.estimate(opts)
			e.wantEstimate(estimate, through, 1, 5)
			e.wantFreed(estimate, opts)
			e.wantPresent(false, 10)
			e.wantPresent(true, 0, 1, 20, 21, 30)
		}},
		rule{name: "later transactions keep the objects that they reference", run: func(e *env) {
			through := e.commitEstimateHistory()
			e.commit(objs(0, Pickled("root again", 1, 30, 10)))
			opts := storage.PackOptions{Through: through, GC: true}
			estimate := e.estimate(opts)
			e.wantEstimate(estimate, through, 2, 5)
			e.wantFreed(estimate, opts)
			e.wantPresent(true, 10)
		}},
		rule{name: "an empty storage would lose nothing", run: func(e *env) {
			if got := e.estimate(storage.PackOptions{Through: storage.MaxTID, GC: true}); got.Objects+got.Revisions+got.Bytes != 0 {
				e.Errorf("the estimate is %+v", got)
			}
		}},
	)
}

// commitEstimateHistory commits a history with garbage, old revisions and a deletion, and returns
// its last tid. It also commits beyond that tid.
func (e *env) commitEstimateHistory() (through storage.TID) {
	e.Helper()
	first := e.commit(map[storage.OID]string{
		0: Pickled("root", 1, 2, 10, 20), 1: Pickled("child"), 2: Pickled("to be deleted"),
		10: Pickled("garbage to be"), 20: Pickled("cycle", 21), 21: Pickled("cycle", 20),
	})
	e.commit(objs(20, Pickled("cycle again", 21)))
	e.commit(map[storage.OID]string{0: Pickled("root", 1, 30), 30: Pickled("new")})
	e.delete(2, first)
	through = e.commit(objs(0, Pickled("root, once more", 1, 30)))
	e.commit(objs(1, Pickled("child, later")))
	return through
}

func (e *env) estimate(opts storage.PackOptions) storage.PackEstimate {
	e.Helper()
	p, err := storage.Can[storage.PackEstimator](e.s)
	e.must("Can", err)
	before := e.log(e.s)
	estimate, err := p.EstimatePack(e.ctx, opts)
	e.must("EstimatePack", err)
	if diff := cmp.Diff(before, e.log(e.s)); diff != "" {
		e.Errorf("EstimatePack changed the log (-want +got):\n%s", diff)
	}
	return estimate
}

// wantEstimate checks the counts, and that the classes add up to them.
func (e *env) wantEstimate(got storage.PackEstimate, through storage.TID, objects, revisions int64) {
	e.Helper()
	if got.Through != through || got.Objects != objects || got.Revisions != revisions {
		e.Errorf("the estimate is %+v, want %d objects and %d revisions up to %v", got, objects, revisions, through)
	}
	var sum storage.PackClass
	for _, c := range got.Classes {
		sum.Objects += c.Objects
		sum.Revisions += c.Revisions
		sum.Bytes += c.Bytes
	}
	if sum.Objects != objects || sum.Revisions != revisions || sum.Bytes != got.ObjectBytes+got.RevisionBytes {
		e.Errorf("the classes %+v do not add up to %+v", got.Classes, got)
	}
}

// wantFreed packs, and checks that the estimate matches the dropped records and bytes.
func (e *env) wantFreed(estimate storage.PackEstimate, opts storage.PackOptions) {
	e.Helper()
	size := func() int64 {
		sizer, err := storage.Can[storage.Sizer](e.s)
		if err != nil {
			return 0
		}
		_, n, err := sizer.Size(e.ctx)
		e.must("Size", err)
		return n
	}
	records := func() (n int64) {
		for _, txn := range e.log(e.s) {
			n += int64(len(txn.Records))
		}
		return n
	}
	bytesBefore, before := size(), records()
	p, err := storage.Can[storage.Packer](e.s)
	e.must("Can", err)
	e.must("Pack", p.Pack(e.ctx, opts))
	if gone := before - records(); gone != estimate.Objects+estimate.Revisions {
		e.Errorf("%d records are gone, the estimate was %+v", gone, estimate)
	}
	if freed := bytesBefore - size(); freed != estimate.Bytes && e.f.Capabilities&Sizer != 0 {
		e.Errorf("the storage is smaller by %d, the estimate was %+v", freed, estimate)
	}
}
