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

// slowPack disables b3, and starts a pack in which every call of the given kind on b1 takes an hour.
// It returns when the pack has run for a minute.
func (w *world) slowPack(m *raidstorage.Mirror, call storagetest.Call, opts raidstorage.PackOptions) <-chan error {
	w.T.Helper()
	w.mustDisable(m, "b3")
	w.Backend("b1").Inject(storagetest.Fault{Call: call, Kind: storagetest.Observe, Delay: time.Hour})
	packed := make(chan error, 1)
	go func() { packed <- m.Pack(w.T.Context(), opts) }()
	<-time.After(time.Minute) // simulated
	return packed
}

func (w *world) mustDisable(m *raidstorage.Mirror, name string) {
	w.T.Helper()
	if err := m.Disable(w.T.Context(), name, "test"); err != nil {
		w.T.Fatal(err)
	}
}

// recoversAtOnce recovers b3, and reports whether that took less than a simulated minute.
func (w *world) recoversAtOnce(m *raidstorage.Mirror) bool {
	w.T.Helper()
	start := time.Now()
	if err := m.Recover(w.T.Context(), "b3"); err != nil {
		w.T.Fatal(err)
	}
	return time.Since(start) < time.Minute
}

func TestRecoveryInterruptsALongPackWhichStartsOver(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		tids := w.tree(m)
		packed := w.slowPack(m, storagetest.CallStagePack, raidstorage.PackOptions{Through: tids[2], GC: true})
		if !w.recoversAtOnce(m) {
			t.Error("the recovery waited for the pack")
		}
		if err := <-packed; err != nil {
			t.Fatal(err)
		}
		w.WantInSync("b1", "b2", "b3")
		w.wantPacked(tids[2])
		w.WantEqual("b1", "b2", "b3")
	})
}

func TestReturningBackendInterruptsAPackThatMustNotWait(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		m := w.Start()
		tids := w.tree(m)
		for _, name := range []string{"b1", "b2"} {
			w.Backend(name).Inject(storagetest.Fault{Call: storagetest.CallStagePack, Kind: storagetest.Observe, Delay: time.Hour})
		}
		packed := make(chan error, 1)
		go func() {
			packed <- m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[2], GC: true, NoWait: true})
		}()
		synctest.Wait()
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Disconnect, Times: 1})
		w.MustCommit(m, 1, storagetest.Pickled("missed"))
		if busy := mirrorfixture.WantErr[*raidstorage.BusyError](t, "Pack", <-packed); busy.Holder != "recovery of b2" {
			t.Errorf("got %v, want an error that names the recovery of b2", busy)
		}
		w.WaitState(m, "b2", raidstorage.StateInSync)
		w.wantPacked(0)
	})
}

func TestInterruptedComparisonIsRepeated(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		tids := w.tree(m)
		w.mustDisable(m, "b3")
		w.packExternally(1, raidstorage.PackOptions{Through: tids[2], GC: true}) // identical backends need no second comparison
		switching := make(chan struct{})
		w.observe("b1", storagetest.CallSwitch, func() { close(switching) })
		packed := make(chan error, 1)
		go func() {
			packed <- m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[2], GC: true, NoWait: true, CompareBytesPerSecond: 1})
		}()
		<-switching
		<-time.After(5 * time.Second) // simulated
		if p := m.Status().Pack; p == nil || p.Phase != raidstorage.PackComparing {
			t.Fatalf("the pack is not comparing: %v", p)
		}
		if !w.recoversAtOnce(m) || w.Record().Unfinished == nil {
			t.Errorf("the recovery waited, or a restart would not repeat the pack: %+v", w.Record())
		}
		if err := <-packed; err != nil {
			t.Fatal(err)
		}
		w.wantPacked(tids[2])
		w.WantEqual("b1", "b2", "b3")
	})
}

func TestPackThatWaitsForAVerificationDelaysNoRecovery(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		tids := w.tree(m)
		done := make(chan error, 2)
		w.mustDisable(m, "b3")
		go func() {
			_, err := m.Verify(t.Context(), raidstorage.VerifyOptions{BytesPerSecond: 1})
			done <- err
		}()
		synctest.Wait()
		go func() { done <- m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[2], GC: true}) }()
		synctest.Wait()
		for range 4 {
			w.mustDisable(m, "b3")
			if !w.recoversAtOnce(m) || len(done) > 0 {
				t.Fatal("the recovery waited for the verification")
			}
		}
		if err := errors.Join(<-done, <-done); err != nil {
			t.Fatal(err)
		}
		w.wantPacked(tids[2])
	})
}
