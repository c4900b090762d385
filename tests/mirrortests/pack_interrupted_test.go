package mirrortests

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// The membership store fails when the cut or the completion is recorded.
func TestPackHandlesMembershipStoreFailures(t *testing.T) {
	t.Parallel()
	for nth := range 2 {
		for _, fault := range []mirrorfixture.RegisterFault{mirrorfixture.RegisterFails, mirrorfixture.RegisterLosesReply} {
			t.Run(fmt.Sprintf("change %d, %d", nth, fault), func(t *testing.T) {
				scenario(t, 2, func(t *testing.T, w *world) {
					m := w.Start()
					tids := w.tree(m)
					n := 0
					w.Register.On(func(raidstorage.Membership) mirrorfixture.RegisterFault {
						if n++; n == nth+1 {
							return fault
						}
						return mirrorfixture.RegisterWorks
					})
					err := m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[2], GC: true})
					if !errors.Is(err, mirrorfixture.ErrRegister) {
						t.Errorf("Pack: got %v, want the register's error", err)
					}
					w.MustCommit(m, 1, storagetest.Pickled("goes on"))
					if r := w.Record(); r.Lock != nil || r.Unfinished != nil {
						t.Errorf("a pack that did not begin, or has ended, has left its lock: %v, %v", r.Lock, r.Unfinished)
					}
					mustPack(t, m, tids[2])
					w.wantPacked(tids[2])
					w.WantInSync("b1", "b2")
					w.WantEqual("b1", "b2")
				})
			})
		}
	}
}

// After an interrupted pack, it is unknown which backends hold all live objects. A recovering
// backend keeps objects that only some of the others have removed.
func TestV1RecoveryAfterAnInterruptedPackDropsNothing(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.packsInOneStep()
		m := w.Start()
		through := w.tree(m)[2]
		if err := m.Disable(t.Context(), "b3", "test"); err != nil {
			t.Fatal(err)
		}
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallPack, Times: 1, Hook: func() {
			w.Register.Cut()
			for _, b := range []string{"b1", "b2"} {
				w.Backend(b).CutOff()
			}
		}})
		if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true}); err == nil {
			t.Fatal("the pack of a dead process succeeded")
		}
		w.Crash(m)
		mirrorfixture.WantData(t, w.Disks[0], 10, "") // b1 was packed
		m = w.Start()
		w.MustCommit(m, 0, storagetest.Pickled("root", 1, 10)) // b2 still serves it
		if err := m.Recover(t.Context(), "b3"); err != nil {
			t.Fatal(err)
		}
		for _, s := range w.Disks[1:] {
			mirrorfixture.WantData(t, s, 10, storagetest.Pickled("garbage", 11))
			mirrorfixture.WantData(t, s, 11, storagetest.Pickled("below garbage"))
		}
		for range 4 {
			mirrorfixture.WantData(t, m, 10, storagetest.Pickled("garbage", 11))
		}
		w.WantInSync("b1", "b2", "b3")
		// The next pack shows that the object is live, and which backend lacks it (rule K4).
		err := m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true})
		if d := mirrorfixture.WantErr[*raidstorage.DifferenceError](t, "Pack", err); d.Backend != "b1" || d.OID != 10 || d.Serial != 0 {
			t.Errorf("the next pack returned %v, want a difference in object 10 on b1", err)
		}
		w.WaitState(m, "b1", raidstorage.StateFailed)
		mirrorfixture.WantData(t, m, 10, storagetest.Pickled("garbage", 11))
	})
}

// A packed tail does not discredit a backend that lacks the following transaction.
func TestRollForwardAfterAPackedTail(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.WriteQuorum = 2
		m := w.Start()
		w.tree(m)
		w.MustCommit(m, 20, storagetest.Pickled("garbage at the end"))
		mustPack(t, m, raidstorage.MaxTID)
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallFinish, Times: 1})
		_, err := mirrorfixture.Commit(m, 1, storagetest.Pickled("on b1 only"))
		mirrorfixture.WantErr[*raidstorage.OutcomeUnknownError](t, "commit", err)
		<-time.After(time.Minute) // simulated time
		w.WantInSync("b1", "b2")
		w.MustCommit(m, 1, storagetest.Pickled("goes on"))
		w.WantEqual("b1", "b2")
	})
}

// An unconfirmed update of the record during a pack leaves the pack's lock in the record.
func TestPackLockSurvivesAnUnconfirmedMembershipUpdate(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.packsInOneStep()
		m := w.Start()
		through := w.tree(m)[2]
		w.observe("b2", storagetest.CallPack, func() {
			n := 0
			w.Register.On(func(raidstorage.Membership) mirrorfixture.RegisterFault {
				if n++; n == 1 {
					return mirrorfixture.RegisterLosesReply
				}
				return mirrorfixture.RegisterWorks
			})
			unconfirmed := w.Record().Epoch + 1
			if err := m.Disable(t.Context(), "b3", "test"); err == nil {
				t.Error("the reply was not lost")
			}
			w.MustCommit(m, 1, storagetest.Pickled("moves the epoch, unless a supervisor has"))
			if r := w.Record(); r.Epoch <= unconfirmed || r.Lock == nil {
				t.Errorf("at epoch %d the lock is %v", r.Epoch, r.Lock)
			}
		})
		err := m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true})
		t.Logf("the pack without b3: %v", err)
		if r := w.Record(); r.Lock != nil {
			t.Errorf("after the pack the lock is %v", r.Lock)
		}
		w.WantInSync("b1", "b2")
	})
}

// If the process crashes before the backends are compared, the next start repeats the pack and
// finds the difference.
func TestPackIsComparedAfterACrash(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		m := w.Start()
		through := w.tree(m)[2]
		w.observe("b3", storagetest.CallStagePack, func() { // after the first comparison
			w.packExternally(2, raidstorage.PackOptions{Through: through, Decided: true, Garbage: []raidstorage.OID{0}})
			w.observe("b1", storagetest.CallCurrentRecords, func() {
				w.Register.Cut()
				for _, b := range []string{"b1", "b2", "b3"} {
					w.Backend(b).CutOff()
				}
			})
		})
		if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true}); err == nil {
			t.Fatal("the pack of a dead process succeeded")
		}
		w.Crash(m)
		if u := w.Record().Unfinished; u == nil || u.Through != through || !u.GC {
			t.Fatalf("the membership record has the wrong unfinished pack: %+v", u)
		}
		m = w.Start()
		w.WaitState(m, "b3", raidstorage.StateFailed)
		w.waitRecord(m, func(r raidstorage.Membership) bool { return r.Unfinished == nil && r.Lock == nil })
		w.WantInSync("b1", "b2")
		if r := w.Record(); slices.Contains(r.Unpacked, "b1") || slices.Contains(r.Unpacked, "b2") {
			t.Errorf("unpacked are %v", r.Unpacked)
		}
		mirrorfixture.WantData(t, m, 0, storagetest.Pickled("root", 1))
	})
}

// A backend completed its pack as the process crashed, and then missed a commit. It rejoins without
// an operator (rule P6).
func TestBackendThatPackedDuringACrashRejoins(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		w.MakeZEOLike("b3")
		m := w.Start()
		w.tree(m)
		<-time.After(time.Second) // simulated time
		w.MustCommit(m, 1, storagetest.Pickled("the last one"))
		w.Backend("b3").Inject(storagetest.Fault{Call: storagetest.CallPack, Kind: storagetest.LoseReply, Times: 1, Hook: func() {
			w.Register.Cut()
			for _, b := range []string{"b1", "b2", "b3"} {
				w.Backend(b).CutOff()
			}
		}})
		if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: raidstorage.MaxTID, GC: true}); err == nil {
			t.Fatal("the pack of a dead process succeeded")
		}
		w.Crash(m)
		mirrorfixture.WantData(t, w.Disks[2], 10, "") // b3 has packed
		w.SetDown(true, "b3")
		m = w.Start()
		w.MustCommit(m, 1, storagetest.Pickled("missed by b3"))
		w.SetDown(false, "b3")
		w.WaitState(m, "b3", raidstorage.StateInSync)
		w.waitRecord(m, func(r raidstorage.Membership) bool { return r.Unfinished == nil && r.Lock == nil })
		w.WantInSync("b1", "b2", "b3")
		for i, s := range w.Disks {
			if i < 2 {
				mirrorfixture.WantData(t, s, 10, "")
			}
		}
	})
}

// waitRecord waits until the membership record satisfies want.
func (w *world) waitRecord(m *raidstorage.Mirror, want func(raidstorage.Membership) bool) {
	w.T.Helper()
	ctx, cancel := context.WithTimeout(w.T.Context(), 24*time.Hour) // simulated time
	defer cancel()
	events := m.Watch(ctx)
	for !want(w.Record()) {
		if _, ok := <-events; !ok {
			w.T.Fatalf("the record stays %+v", w.Record())
		}
	}
}
