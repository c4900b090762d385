package mirrortests

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// During a pack, a recovery either waits or is refused, as the caller chooses (rule V6).
//
// Without rule V6: The backend copies objects that the pack is removing.
func TestV6RecoveryWaitsForThePack(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		tids := w.tree(m)
		if err := m.Disable(t.Context(), "b3", "test"); err != nil {
			t.Fatal(err)
		}
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallStagePack, Kind: storagetest.Hang, Times: 1})
		packed, recovered := make(chan error, 1), make(chan error, 1)
		go func() { packed <- m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[2], GC: true}) }()
		w.Backend("b1").WaitFor(t.Context(), storagetest.CallStagePack, 1)
		busy := mirrorfixture.WantErr[*raidstorage.BusyError](t, "Recover", m.RecoverWith(t.Context(), "b3", raidstorage.RecoverOptions{NoWait: true}))
		if busy.Holder != "pack" || raidstorage.Classify(busy) != raidstorage.ClassRefusal {
			t.Errorf("got %v, want a refusal that names the pack", busy)
		}
		mirrorfixture.WantErr[*raidstorage.BusyError](t, "Pack", m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[2], NoWait: true}))
		go func() { recovered <- m.Recover(t.Context(), "b3") }()
		synctest.Wait()
		select {
		case err := <-recovered:
			t.Fatalf("the recovery did not wait: %v", err)
		default:
		}
		w.Backend("b1").Release()
		if err := errors.Join(<-packed, <-recovered); err != nil {
			t.Fatal(err)
		}
		w.WantInSync("b1", "b2", "b3")
		w.wantPacked(tids[2])
		w.WantEqual("b1", "b2", "b3")
	})
}

// A pack waits for a running recovery, and then runs (rule V6).
func TestV6PackWaitsForTheRecovery(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		tids := w.tree(m)
		if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[0]}); err != nil { // its progress must not show again
			t.Fatal(err)
		}
		if err := m.Disable(t.Context(), "b2", "test"); err != nil {
			t.Fatal(err)
		}
		w.MustCommit(m, 1, storagetest.Pickled("missed"))
		w.OnOpen(func(_ string, f *storagetest.FaultyStorage) {
			f.Inject(storagetest.Fault{Call: storagetest.CallRestore, Kind: storagetest.Hang, Times: 1})
		})
		packed, recovered := make(chan error, 1), make(chan error, 1)
		go func() { recovered <- m.Recover(t.Context(), "b2") }()
		synctest.Wait()
		busy := mirrorfixture.WantErr[*raidstorage.BusyError](t, "Pack", m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[2], NoWait: true}))
		if busy.Holder != "recovery of b2" {
			t.Errorf("got %v, want an error that names the recovery of b2", busy)
		}
		go func() { packed <- m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[2], GC: true}) }()
		synctest.Wait()
		if p := m.Status().Pack; p == nil || p.Phase != raidstorage.PackWaiting || p.Reason == "" {
			t.Errorf("the waiting is not visible: %v", p)
		} else if p.Done != 0 || p.Left != 0 {
			t.Errorf("the waiting pack is %v done, with %v left", p.Done, p.Left)
		}
		w.Backend("b2").Release()
		if err := errors.Join(<-packed, <-recovered); err != nil {
			t.Fatal(err)
		}
		w.wantPacked(tids[2])
		w.WantEqual("b1", "b2")
	})
}

func TestChangeAndPackExcludeEachOther(t *testing.T) {
	changing(t, 3, 0, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		last, _ := m.LastTID(t.Context())
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallStagePack, Kind: storagetest.Hang, Times: 1})
		packed := make(chan error, 1)
		go func() { packed <- m.Pack(t.Context(), raidstorage.PackOptions{Through: last}) }()
		w.Backend("b1").WaitFor(t.Context(), storagetest.CallStagePack, 1)
		c := w.Only(m, "b1", "b3")
		c.NoWait = true
		busy := mirrorfixture.WantErr[*raidstorage.BusyError](t, "Change", m.Change(t.Context(), c))
		if busy.Holder != "pack" {
			t.Errorf("got %v, want an error that names the pack", busy)
		}
		changed := make(chan error, 1)
		go func() { changed <- m.Remove(t.Context(), "b2") }()
		<-time.After(time.Minute)
		wantBackends(t, m, "b1", "b2", "b3")
		w.Backend("b1").Release()
		if err := errors.Join(<-packed, <-changed); err != nil {
			t.Fatal(err)
		}
		wantBackends(t, m, "b1", "b3")
		w.MustCommit(m, 1, "x")
	})
}

func TestChangeAndRecoveryExcludeEachOther(t *testing.T) {
	changing(t, 3, 1, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		if err := m.Disable(t.Context(), "b3", "x"); err != nil {
			t.Fatal(err)
		}
		w.Fill(m, 20)
		w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
			f.Inject(storagetest.Fault{Call: storagetest.CallRestore, Kind: storagetest.Hang, Times: 1})
		})
		recovered := make(chan error, 1)
		go func() { recovered <- m.Recover(t.Context(), "b3") }()
		w.WaitState(m, "b3", raidstorage.StateRecovering)
		w.Backend("b3").WaitFor(t.Context(), storagetest.CallRestore, 1)
		c := w.Only(m, "b1", "b2", "b3", "b4")
		c.NoWait = true
		mirrorfixture.WantErr[*raidstorage.BusyError](t, "Change", m.Change(t.Context(), c))
		changed := make(chan error, 1)
		go func() { changed <- m.Add(t.Context(), w.All[3]) }()
		w.Backend("b3").Release()
		if err := errors.Join(<-recovered, <-changed); err != nil {
			t.Fatal(err)
		}
		w.WantInSync("b1", "b2", "b3")
	})
}
