package storagetest

import (
	"context"
	"errors"
	"slices"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/storage"
)

func garbageRules() []rule {
	return subject("garbage collection", needs{has: Packer},
		rule{name: "objects reachable from the root are kept and the rest are dropped", run: func(e *env) {
			tid := e.commit(map[storage.OID]string{
				0: Pickled("root", 1, 2), 1: Pickled("child"), 2: Pickled("child", 3), 3: Pickled("grandchild", 0),
				10: Pickled("garbage"), 11: Pickled("garbage refers to live", 3),
				20: Pickled("cycle", 21), 21: Pickled("cycle", 20),
			})
			e.pack(tid, true)
			e.wantPresent(true, 0, 1, 2, 3)
			e.wantPresent(false, 10, 11, 20, 21)
			e.wantRecordsOf(0, 1, 2, 3)
		}},
		rule{name: "without collection all objects stay", run: func(e *env) {
			tid := e.commit(map[storage.OID]string{0: Pickled("root", 1), 1: Pickled("child"), 10: Pickled("garbage")})
			e.pack(tid, false)
			e.wantPresent(true, 0, 1, 10)
		}},
		rule{name: "only references at the pack time count", run: func(e *env) {
			e.commit(map[storage.OID]string{0: Pickled("root", 1, 2), 1: Pickled("dropped"), 2: Pickled("kept")})
			through := e.commit(objs(0, Pickled("root", 2)))
			e.pack(through, true)
			e.wantPresent(true, 0, 2)
			e.wantPresent(false, 1)
		}},
		rule{name: "references from later records keep objects", run: func(e *env) {
			through := e.commit(map[storage.OID]string{
				0: Pickled("root"), 1: Pickled("linked later", 2), 2: Pickled("below it"), 3: Pickled("never linked"),
			})
			e.commit(objs(0, Pickled("root", 1)))
			e.pack(through, true)
			e.wantPresent(true, 0, 1, 2)
			e.wantPresent(false, 3)
		}},
		rule{name: "references removed after the pack time still keep objects", run: func(e *env) {
			through := e.commit(map[storage.OID]string{0: Pickled("root", 1), 1: Pickled("child")})
			cut := e.commit(objs(0, Pickled("root")))
			e.pack(through, true)
			e.wantPresent(true, 1)
			e.pack(cut, true)
			e.wantPresent(false, 1)
		}},
		rule{name: "objects written after the pack time stay", run: func(e *env) {
			through := e.commit(map[storage.OID]string{0: Pickled("root")})
			e.commit(objs(10, Pickled("nobody refers to it")))
			e.pack(through, true)
			e.wantPresent(true, 10)
		}},
		rule{name: "deleted objects are dropped with all their revisions", run: func(e *env) {
			first := e.commit(map[storage.OID]string{0: Pickled("root", 1), 1: Pickled("child"), 2: Pickled("other")})
			deleted := e.delete(2, first)
			e.pack(deleted, true)
			e.wantNotFound(2, first+1)
			e.wantRecordsOf(0, 1)
		}},
		rule{name: "a record that cannot be read stops the pack and nothing is dropped", run: func(e *env) {
			e.commit(map[storage.OID]string{0: Pickled("root", 1), 1: Pickled("child"), 2: Pickled("garbage")})
			// The second pickle is truncated in the middle of a reference.
			broken := Pickled("broken", 2)
			through := e.commit(objs(1, broken[:len(broken)-50]))
			want := e.log(e.s)
			got := wantErr[*storage.CorruptError](e, "Pack", e.tryPack(through, true))
			if got.OID != 1 {
				e.Errorf("the error is about object %v, want 1", got.OID)
			}
			if diff := cmp.Diff(want, e.log(e.s)); diff != "" {
				e.Errorf("the log differs (-want +got):\n%s", diff)
			}
			e.wantLockFree()
		}},
		rule{name: "a new object never gets the oid of a collected one", run: func(e *env) {
			tid := e.commit(map[storage.OID]string{0: Pickled("root"), 1 << 20: Pickled("garbage")})
			e.pack(tid, true)
			if got := e.newOIDs(1)[0]; got <= 1<<20 {
				e.Errorf("NewOIDs returned %v after %v was collected", got, storage.OID(1<<20))
			}
		}},
	)
}

// wantPresent checks which objects have a current revision.
func (e *env) wantPresent(want bool, oids ...storage.OID) {
	e.Helper()
	for _, oid := range oids {
		_, err := e.s.LoadBefore(e.ctx, oid, storage.MaxTID)
		if err != nil {
			wantErr[*storage.NotFoundError](e, "LoadBefore", err)
		}
		if got := err == nil; got != want {
			e.Errorf("object %v exists: %v, want %v", oid, got, want)
		}
	}
}

// wantRecordsOf checks which objects the log has records of.
func (e *env) wantRecordsOf(want ...storage.OID) {
	e.Helper()
	unseen := map[storage.OID]bool{}
	for _, oid := range want {
		unseen[oid] = true
	}
	for _, txn := range e.log(e.s) {
		for _, rec := range txn.Records {
			if _, ok := unseen[rec.OID]; !ok {
				e.Errorf("the log has a record of %v", rec)
			}
			unseen[rec.OID] = false
		}
	}
	for oid, missing := range unseen {
		if missing {
			e.Errorf("the log has no record of %v", oid)
		}
	}
}

// decidedPackRules cover packs whose garbage was determined in advance, possibly by another
// storage. Storages with equal logs must find the same garbage, and must drop exactly the given
// objects.
func decidedPackRules() []rule {
	return subject("decided garbage", needs{has: GarbageFinder},
		rule{name: "FindGarbage drops nothing and Pack drops the given objects", run: func(e *env) {
			through := e.commit(map[storage.OID]string{
				0: Pickled("root", 1), 1: Pickled("child"), 10: Pickled("garbage", 1), 20: Pickled("cycle", 21), 21: Pickled("cycle", 20),
			})
			e.commit(objs(30, Pickled("written later")))
			want := e.log(e.s)
			garbage := e.findGarbage(through, nil)
			if diff := cmp.Diff([]storage.OID{10, 20, 21}, garbage); diff != "" {
				e.Fatalf("the garbage differs (-want +got):\n%s", diff)
			}
			if diff := cmp.Diff(want, e.log(e.s)); diff != "" {
				e.Errorf("finding garbage changed the log (-want +got):\n%s", diff)
			}
			e.packDecided(through, garbage...)
			e.wantPresent(true, 0, 1, 30)
			e.wantPresent(false, 10, 20, 21)
			e.wantRecordsOf(0, 1, 30)
		}},
		rule{name: "references from later records keep objects, up to the decision", run: func(e *env) {
			through := e.commit(map[storage.OID]string{
				0: Pickled("root"),
				1: Pickled("linked later"),
				2: Pickled("linked just before", 3),
				3: Pickled("below it"),
				4: Pickled("garbage"),
			})
			e.commit(objs(0, Pickled("root", 1)))
			garbage := e.findGarbage(through, func() { e.commit(objs(0, Pickled("root", 1, 2))) })
			if diff := cmp.Diff([]storage.OID{4}, garbage); diff != "" {
				e.Errorf("the garbage differs (-want +got):\n%s", diff)
			}
		}},
		rule{name: "an object written again later is garbage, with the objects that its old revision references", run: func(e *env) {
			through := e.commit(map[storage.OID]string{
				0: Pickled("root"), 1: Pickled("unlinked", 2), 2: Pickled("below it"), 3: Pickled("not below it"),
			})
			again := e.commit(objs(1, Pickled("written again", 3)))
			garbage := e.findGarbage(through, nil)
			if diff := cmp.Diff([]storage.OID{1, 2}, garbage); diff != "" {
				e.Fatalf("the garbage differs (-want +got):\n%s", diff)
			}
			e.packDecided(through, garbage...)
			e.wantPresent(false, 2)
			e.wantLoad(1, storage.MaxTID, Pickled("written again", 3), again, 0)
			e.wantNotFound(1, again)
			e.wantPresent(true, 0, 3)
		}},
		rule{name: "an ordinary pack drops the same", run: func(e *env) {
			through := e.commit(map[storage.OID]string{
				0: Pickled("root"), 1: Pickled("unlinked", 2), 2: Pickled("below it"), 3: Pickled("not below it"),
			})
			again := e.commit(objs(1, Pickled("written again", 3)))
			e.pack(through, true)
			e.wantPresent(false, 2)
			e.wantPresent(true, 0, 1, 3)
			e.wantNotFound(1, again)
		}},
		rule{name: "exactly the given objects are dropped, even if referenced", run: func(e *env) {
			through := e.commit(map[storage.OID]string{
				0: Pickled("root", 1, 2), 1: Pickled("told to go"), 2: Pickled("child"), 3: Pickled("garbage that was not told"),
			})
			later := e.commit(objs(0, Pickled("root again", 1, 2)))
			e.packDecided(through, 1, 99)
			e.wantPresent(true, 0, 2, 3)
			e.wantPresent(false, 1)
			e.wantRecordsOf(0, 2, 3)
			e.wantLast(later)
		}},
		rule{name: "the last transaction is kept even if all its records are dropped", needs: needs{reopen: true}, run: func(e *env) {
			e.commit(objs(0, Pickled("root")))
			last := e.commit(objs(1, Pickled("garbage")))
			e.packDecided(last, 1)
			e.wantPresent(false, 1)
			e.wantLast(last)
			log := e.log(e.s)
			if n := len(log); n != 2 || log[n-1].TID != last || len(log[n-1].Records) != 0 {
				e.Errorf("the log is %v, want it to end with an empty %v", log, last)
			}
			e.reopen()
			e.wantLast(last)
			if diff := cmp.Diff(log, e.log(e.s)); diff != "" {
				e.Errorf("after a restart the log differs (-want +got):\n%s", diff)
			}
			e.commit(objs(1, Pickled("the oid is free")))
		}},
		rule{name: "an already packed storage can drop more", run: func(e *env) {
			through := e.commit(map[storage.OID]string{0: Pickled("root"), 1: Pickled("garbage"), 2: Pickled("garbage")})
			e.commit(objs(0, Pickled("root again")))
			e.packDecided(through, 1)
			e.wantPresent(true, 2)
			e.packDecided(through, 2)
			e.wantPresent(false, 1, 2)
			e.wantPresent(true, 0)
		}},
		rule{name: "a storage packed to a later time has no garbage", run: func(e *env) {
			tids := e.packPastRewrites()
			want := e.log(e.s)
			for _, through := range tids {
				if garbage := e.findGarbage(through, nil); len(garbage) != 0 {
					e.Errorf("the garbage at %v is %v", through, garbage)
				}
				e.pack(through, true)
				if diff := cmp.Diff(want, e.log(e.s)); diff != "" {
					e.Errorf("after a pack to %v the log differs (-want +got):\n%s", through, diff)
				}
			}
		}},
		rule{name: "an empty storage has no garbage", run: func(e *env) {
			if garbage := e.findGarbage(storage.MaxTID, nil); len(garbage) != 0 {
				e.Errorf("the garbage is %v", garbage)
			}
			e.packDecided(storage.MaxTID)
		}},
		rule{name: "an error from decide stops the search", run: func(e *env) {
			through := e.commit(objs(0, Pickled("root")))
			finder, err := storage.Can[storage.GarbageFinder](e.s)
			e.must("Can", err)
			stop := errors.New("stop")
			if _, err := finder.FindGarbage(e.ctx, through, func(context.Context) error { return stop }); !errors.Is(err, stop) {
				e.Errorf("FindGarbage: got error %v, want %v", err, stop)
			}
			e.pack(through, true) // no lock is left held
		}},
	)
}

// packPastRewrites packs away old revisions that referenced live objects, and returns their tids.
func (e *env) packPastRewrites() (earlier []storage.TID) {
	e.Helper()
	earlier = []storage.TID{
		e.commit(map[storage.OID]string{0: Pickled("root", 1), 1: Pickled("child", 2), 2: Pickled("below it"), 3: Pickled("garbage")}),
		e.commit(objs(1, Pickled("child again", 2))),
	}
	e.pack(e.commit(objs(0, Pickled("root again", 1))), true)
	e.commit(objs(0, Pickled("root, once more", 1)))
	return earlier
}

// findGarbage calls FindGarbage, and calls meanwhile from its decide callback.
func (e *env) findGarbage(through storage.TID, meanwhile func()) []storage.OID {
	e.Helper()
	finder, err := storage.Can[storage.GarbageFinder](e.s)
	e.must("Can", err)
	decided := 0
	garbage, err := finder.FindGarbage(e.ctx, through, func(context.Context) error {
		decided++
		if meanwhile != nil {
			meanwhile()
		}
		return nil
	})
	e.must("FindGarbage", err)
	if decided != 1 {
		e.Errorf("FindGarbage called decide %d times", decided)
	}
	if !slices.IsSorted(garbage) {
		e.Errorf("the garbage %v is not in ascending order", garbage)
	}
	return garbage
}

func (e *env) packDecided(through storage.TID, garbage ...storage.OID) {
	e.Helper()
	finder, err := storage.Can[storage.GarbageFinder](e.s)
	e.must("Can", err)
	e.must("Pack", finder.Pack(e.ctx, storage.PackOptions{Through: through, Decided: true, Garbage: garbage}))
	e.wantLockFree()
}

// keptRules cover the objects that a pack keeps because of later records, and that Python's
// FileStorage would drop.
func keptRules() []rule {
	tree := func(e *env) storage.TID {
		return e.commit(map[storage.OID]string{
			0: Pickled("root", 1), 1: Pickled("child"), 10: Pickled("unlinked", 11), 11: Pickled("below it"), 20: Pickled("garbage"),
		})
	}
	return subject("kept by later transactions", needs{has: KeptFinder},
		rule{name: "objects linked later are kept, with their descendants", run: func(e *env) {
			through := tree(e)
			e.findKept(through, nil)
			e.commit(objs(0, Pickled("root", 1, 10)))
			e.findKept(through, nil, 10, 11)
			e.findKept(storage.MaxTID, nil)
		}},
		rule{name: "also if the referrer is garbage itself", run: func(e *env) {
			through := tree(e)
			e.commit(objs(20, Pickled("written again", 11)))
			e.findKept(through, nil, 11)
		}},
		rule{name: "also if the object is written later", run: func(e *env) {
			through := tree(e)
			e.commit(objs(10, Pickled("written again")))
			e.findKept(through, nil)
			e.commit(objs(0, Pickled("root", 1, 10)))
			e.findKept(through, nil, 10, 11)
		}},
		rule{name: "objects linked during decide are kept", run: func(e *env) {
			through := tree(e)
			e.findKept(through, func() { e.commit(objs(0, Pickled("root", 10))) }, 10, 11)
		}},
		rule{name: "objects reachable at the pack time are excluded", run: func(e *env) {
			through := tree(e)
			e.commit(objs(0, Pickled("root", 1)))
			e.commit(objs(0, Pickled("root again")))
			e.commit(objs(20, Pickled("written again", 1)))
			e.findKept(through, nil)
		}},
		rule{name: "objects relinked by an undo are excluded, unless it is undone itself", needs: needs{has: Undoer}, run: func(e *env) {
			e.commit(map[storage.OID]string{0: Pickled("root", 10), 10: Pickled("child", 11), 11: Pickled("below it")})
			through := e.commit(objs(0, Pickled("root")))
			e.undo(through)
			e.findKept(through, nil)
			again := e.commit(objs(10, Pickled("child again", 11)))
			e.findKept(through, nil)
			e.undo(again) // Python does not follow this record
			e.findKept(through, nil, 11)
		}},
		rule{name: "objects undone to a revision other than that of the pack time are kept", needs: needs{has: Undoer}, run: func(e *env) {
			e.commit(map[storage.OID]string{0: Pickled("root"), 10: Pickled("garbage")})
			through := e.commit(objs(10, Pickled("garbage again")))
			e.undo(through)
			e.findKept(through, nil, 10)
		}},
		rule{name: "objects referenced by the second of two undos of an object are excluded", needs: needs{has: Undoer}, run: func(e *env) {
			e.commit(map[storage.OID]string{0: Pickled("root"), 10: Pickled("garbage", 11), 11: Pickled("one"), 12: Pickled("other")})
			through := e.commit(objs(10, Pickled("garbage again", 12)))
			undone, _ := e.undo(through)
			e.findKept(through, nil, 10, 11)
			e.undo(undone)
			e.findKept(through, nil, 11)
		}},
		rule{name: "a storage packed to a later time reports nothing", run: func(e *env) {
			for _, through := range e.packPastRewrites() {
				e.findKept(through, nil)
			}
		}},
		rule{name: "an empty storage reports nothing", run: func(e *env) { e.findKept(storage.MaxTID, nil) }},
		rule{name: "an error from decide stops the search", run: func(e *env) {
			through := tree(e)
			finder, err := storage.Can[storage.KeptFinder](e.s)
			e.must("Can", err)
			stop := errors.New("stop")
			if _, _, err := finder.FindKept(e.ctx, through, func(context.Context) error { return stop }); !errors.Is(err, stop) {
				e.Errorf("FindKept: got error %v, want %v", err, stop)
			}
			e.pack(through, true) // no lock is left held
		}},
	)
}

// findKept checks the kept objects, and that the garbage equals that of FindGarbage. It calls
// meanwhile from the decide callback.
func (e *env) findKept(through storage.TID, meanwhile func(), want ...storage.OID) {
	e.Helper()
	finder, err := storage.Can[storage.KeptFinder](e.s)
	e.must("Can", err)
	before := e.log(e.s)
	decided := 0
	garbage, kept, err := finder.FindKept(e.ctx, through, func(context.Context) error {
		decided++
		if meanwhile != nil {
			meanwhile()
		}
		return nil
	})
	e.must("FindKept", err)
	if decided != 1 {
		e.Errorf("FindKept called decide %d times", decided)
	}
	if !slices.Equal(kept, want) {
		e.Errorf("objects kept by later transactions are %v, want %v", kept, want)
	}
	if meanwhile == nil {
		if diff := cmp.Diff(before, e.log(e.s)); diff != "" {
			e.Errorf("FindKept changed the log (-want +got):\n%s", diff)
		}
	}
	if found := e.findGarbage(through, nil); !slices.Equal(garbage, found) {
		e.Errorf("the garbage is %v, and FindGarbage finds %v", garbage, found)
	}
}
