package mirrortests

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// tree commits a root with one child, three revisions of the child, and garbage.
func (w *world) tree(m raidstorage.Storage) (tids []raidstorage.TID) {
	w.T.Helper()
	w.MustCommit(m, 10, storagetest.Pickled("garbage", 11))
	w.MustCommit(m, 11, storagetest.Pickled("below garbage"))
	w.MustCommit(m, 0, storagetest.Pickled("root", 1))
	for i := range 3 {
		tids = append(tids, w.MustCommit(m, 1, storagetest.Pickled(fmt.Sprint("child ", i))))
	}
	return tids
}

// wantPacked checks that a pack is complete: its lock is released, and no backend is marked as
// unpacked.
func (w *world) wantPacked(horizon raidstorage.TID) {
	w.T.Helper()
	r := w.Record()
	if r.Lock != nil || len(r.Unpacked) > 0 || r.PackHorizon != horizon {
		w.T.Errorf("after the pack the record has lock %v, unpacked %v, horizon %v; want none, none, %v", r.Lock, r.Unpacked, r.PackHorizon, horizon)
	}
}

func mustPack(t *testing.T, m *raidstorage.Mirror, through raidstorage.TID) {
	t.Helper()
	if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true}); err != nil {
		t.Fatalf("Pack: %v", err)
	}
}

// oneStep is a native backend that packs in one step.
type oneStep struct{ *storagetest.FaultyStorage }

func (s oneStep) Supports(capability reflect.Type) bool {
	return capability != reflect.TypeFor[storage.StagedPacker]() && s.FaultyStorage.Supports(capability)
}

// packsInOneStep disables staged packs on all backends.
func (w *world) packsInOneStep() {
	for i := range w.Config.Backends {
		open := w.Config.Backends[i].Open
		w.Config.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := open(ctx)
			if err != nil {
				return nil, err
			}
			return oneStep{s.(*storagetest.FaultyStorage)}, nil
		}
	}
}

// observe runs hook once, when the named backend receives call.
func (w *world) observe(name string, call storagetest.Call, hook func()) {
	w.Backend(name).Inject(storagetest.Fault{Call: call, Kind: storagetest.Observe, Times: 1, Hook: hook})
}

// When backends cannot switch together, an object that is referenced again after the cut is removed
// from all of them, even from one that packs later (rule K1).
//
// Without rule K1: Backends that decide independently end up with different live objects, although
// their last tids are equal.
func TestK1GarbageRelinkedAfterTheCutIsRemovedEverywhere(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.packsInOneStep()
		m := w.Start()
		through := w.tree(m)[2]
		w.observe("b2", storagetest.CallPack, func() { w.MustCommit(m, 0, storagetest.Pickled("root", 1, 10)) })
		mustPack(t, m, through)
		for _, oid := range []raidstorage.OID{10, 11} {
			for _, s := range w.Disks {
				mirrorfixture.WantData(t, s, oid, "")
			}
		}
		w.WantEqual("b1", "b2", "b3")
		w.WantInSync("b1", "b2", "b3")
		w.wantPacked(through)
	})
}

// An object that is referenced again before the cut is kept on all backends, whichever one finds
// the garbage (rule K1).
func TestK1GarbageRelinkedBeforeTheCutIsKeptEverywhere(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		through := w.tree(m)[2]
		for _, b := range []string{"b1", "b2"} {
			w.observe(b, storagetest.CallFindGarbage, func() { w.MustCommit(m, 0, storagetest.Pickled("root", 1, 10)) })
		}
		mustPack(t, m, through)
		for _, s := range w.Disks {
			mirrorfixture.WantData(t, s, 11, storagetest.Pickled("below garbage"))
		}
		w.WantEqual("b1", "b2")
	})
}

// One backend determines the garbage, and the others remove the same objects (rule K2).
func TestK2NativeBackendsRemoveTheSameGarbage(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		tids := w.tree(m)
		mustPack(t, m, tids[1])
		asked := 0
		for _, b := range []string{"b1", "b2", "b3"} {
			asked += count(w.Backend(b), storagetest.CallFindGarbage)
		}
		if asked != 1 {
			t.Errorf("%d backends decided, want 1", asked)
		}
		log := w.WantEqual("b1", "b2", "b3")
		if len(log) != 3 || log[0].Status != "p" || log[2].Status != " " {
			t.Errorf("the packed log is %v", log)
		}
		w.wantPacked(tids[1])
		w.MustCommit(m, 1, storagetest.Pickled("goes on"))
		w.WantEqual("b1", "b2", "b3")
	})
}

// The last transaction may lose all its records, but LastTID does not go back.
func TestPackDoesNotDecreaseLastTID(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.tree(m)
		last := w.MustCommit(m, 20, storagetest.Pickled("garbage at the end"))
		mustPack(t, m, raidstorage.MaxTID)
		w.wantPacked(last)
		mirrorfixture.WantData(t, m, 20, "")
		m.Close()
		m = w.Start()
		if got, err := m.LastTID(t.Context()); got != last || err != nil {
			t.Errorf("after the pack and a restart LastTID is %v, %v, want %v", got, err, last)
		}
		w.WantInSync("b1", "b2")
		w.MustCommit(m, 1, storagetest.Pickled("goes on"))
	})
}

// Backends that collect their own garbage start their packs under the commit lock, which is held
// until they must have started (rule K3).
//
// Without rule K3: An object that was referenced again in the meantime is removed from one of two
// ZEO servers.
func TestK3ZEOBackendsStartPackingUnderTheCommitLock(t *testing.T) {
	for _, names := range [][]string{{"b1", "b2"}, {"b2"}} {
		t.Run(fmt.Sprint(names), func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.MakeZEOLike(names...)
				m := w.Start()
				w.tree(m)
				<-time.After(time.Second) // simulated time
				last := w.MustCommit(m, 20, storagetest.Pickled("garbage at the end"))
				committed := make(chan time.Time, 1)
				begun := time.Now()
				w.observe("b2", storagetest.CallPack, func() {
					begun = time.Now()
					go func() {
						w.MustCommit(m, 0, storagetest.Pickled("root", 1, 10))
						committed <- time.Now()
					}()
				})
				mustPack(t, m, raidstorage.MaxTID)
				if waited := (<-committed).Sub(begun); waited < time.Second {
					t.Errorf("a commit went through %v after the packs were started", waited)
				}
				for _, s := range w.Disks {
					mirrorfixture.WantData(t, s, 11, "")
					mirrorfixture.WantData(t, s, 20, "")
				}
				w.WantInSync("b1", "b2")
				if r := w.Record(); r.PackHorizon != last || len(r.Unpacked) > 0 {
					t.Errorf("horizon %v, unpacked %v; what was the last transaction is %v", r.PackHorizon, r.Unpacked, last)
				}
			})
		})
	}
}

// A backend that lacks an object that others have is degraded, and does not rejoin (rule K4).
//
// Without rule K4: The difference is discovered only after the other disk is lost.
func TestK4BackendThatLacksAnObjectIsDegraded(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		m := w.Start()
		tids := w.tree(m)
		w.observe("b2", storagetest.CallStagePack, func() { // after the first comparison
			w.packExternally(1, raidstorage.PackOptions{Through: tids[0], Decided: true, Garbage: []raidstorage.OID{0}})
		})
		err := m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[2], GC: true})
		if d := mirrorfixture.WantErr[*raidstorage.DifferenceError](t, "Pack", err); d.Backend != "b2" || d.OID != 0 || d.Serial != 0 || d.Others == 0 {
			t.Errorf("the difference is %v", d)
		}
		w.WaitState(m, "b2", raidstorage.StateFailed)
		w.WantInSync("b1", "b3")
		mirrorfixture.WantData(t, m, 0, storagetest.Pickled("root", 1))
		<-time.After(time.Hour) // simulated time; recoveries are attempted
		w.WantInSync("b1", "b3")
		w.MustCommit(m, 1, storagetest.Pickled("goes on"))
		mirrorfixture.WantErr[*raidstorage.DifferenceError](t, "Recover", m.Recover(t.Context(), "b2"))
		w.Disks[1] = memstorage.New("b2")
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		w.WantEqual("b1", "b2", "b3")
	})
}

// readPartlyPackedData reads data that only some backends have removed, in every way that could make
// them look faulty.
func (w *world) readPartlyPackedData(m *raidstorage.Mirror, old raidstorage.TID) {
	w.T.Helper()
	for range 4 { // each backend is tried first at least once
		for oid, before := range map[raidstorage.OID]raidstorage.TID{10: raidstorage.MaxTID, 1: old + 1} {
			if _, err := m.LoadBefore(w.T.Context(), oid, before); err != nil {
				mirrorfixture.WantErr[*raidstorage.NotFoundError](w.T, "LoadBefore", err)
			}
		}
	}
	for what, stage := range map[string]func(txn raidstorage.Txn) error{
		"delete": func(txn raidstorage.Txn) error { return txn.Delete(w.T.Context(), 10, old) },
		"check":  func(txn raidstorage.Txn) error { return txn.CheckCurrent(w.T.Context(), 10, old) },
		"store":  func(txn raidstorage.Txn) error { return txn.Store(w.T.Context(), 10, old, []byte("x")) },
	} {
		txn, err := m.Begin(w.T.Context(), raidstorage.Meta{})
		if err == nil {
			err = stage(txn)
		}
		if err != nil {
			w.T.Fatal(err)
		}
		if _, err = txn.Vote(w.T.Context()); err == nil || raidstorage.Classify(err) != raidstorage.ClassAnswer {
			w.T.Errorf("%s of garbage that is gone on some backends: %v, want an answer", what, err)
		}
		txn.Abort(w.T.Context())
	}
	synctest.Wait()
	if got := m.Status().Condition; got != raidstorage.Optimal {
		w.T.Errorf("the mirror is %v: %s", got, m.Status().Reason)
	}
}

// Reads and commits continue while one backend is packed and another is not.
func TestReadsAndCommitsContinueWhileOnlySomeBackendsArePacked(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.packsInOneStep()
		m := w.Start()
		tids := w.tree(m)
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallPack, Kind: storagetest.Hang, Times: 1})
		done := make(chan error)
		go func() { done <- m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[2], GC: true}) }()
		w.Backend("b2").WaitFor(t.Context(), storagetest.CallPack, 1)
		mirrorfixture.WantData(t, w.Disks[0], 10, "") // b1 is packed
		w.readPartlyPackedData(m, tids[0])
		w.MustCommit(m, 1, storagetest.Pickled("meanwhile"))
		if p := m.Status().Pack; p == nil || p.Phase != raidstorage.PackPacking || !slices.Equal(p.Packed, []string{"b1"}) || p.Garbage != 2 {
			t.Errorf("the progress is %v", p)
		}
		w.Backend("b2").Release()
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		w.WantEqual("b1", "b2")
		if p := m.Status().Pack; p != nil {
			t.Errorf("after the pack the progress is %v", p)
		}
	})
}
