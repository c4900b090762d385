//go:build long

package mirrortests

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A backend that has returned when the spare is ready keeps its role, whether it returned during
// the spare's resync or at the last moment.
func TestABackendThatIsBackIsNotReplaced(t *testing.T) {
	t.Parallel()
	for _, last := range []bool{false, true} {
		t.Run(fmt.Sprintf("at the last moment %v", last), func(t *testing.T) {
			withSpares(t, 2, 1, func(t *testing.T, w *world, m *raidstorage.Mirror) {
				w.Fill(m, 2000) // several chunks
				after := 5
				if last {
					after = len(w.Log("b1")) // the last transaction to copy before the spare joins
				}
				w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
					if name == "b3" {
						f.Inject(storagetest.Fault{Call: storagetest.CallFinish, After: after, Times: 1, Kind: storagetest.Hang})
					}
				})
				w.lose(m, "b1")
				time.Sleep(spareAfter - time.Second)
				w.SetDown(false, "b1") // its next retry comes during the spare's resync
				w.Config.RetryMax = time.Hour
				for w.Backend("b3") == nil {
					time.Sleep(time.Second / 10)
				}
				if err := w.Backend("b3").WaitFor(t.Context(), storagetest.CallFinish, after+1); err != nil {
					t.Fatal(err)
				}
				if err := m.Recover(t.Context(), "b1"); err != nil {
					t.Fatal(err)
				}
				w.WantInSync("b1", "b2")
				w.Backend("b3").Release()
				time.Sleep(time.Minute)
				w.WantInSync("b1", "b2")
				w.wantRole(m, "b1", full, full)
				w.wantRole(m, "b3", spare, spare)
				if s, reason := mirrorfixture.State(m, "b3"); s != raidstorage.StateStandby {
					t.Errorf("b3 is %v: %s", s, reason)
				}
				if n := len(w.Log("b3")); !last && n > 1000 {
					t.Errorf("the spare received %d transactions, although it is not needed", n)
				}
				w.MustCommit(m, 1, "on two")
				time.Sleep(3 * spareAfter)
				w.WantEqual("b1", "b2")
				w.WantInSync("b1", "b2")
			})
		})
	}
}

// Two spares never replace the same backend, and one spare never replaces two.
func TestSparesReplaceBackendsOneToOne(t *testing.T) {
	withSparesIn(t, 3, 2, "one is out, and there are two spares", func(t *testing.T, w *world, m *raidstorage.Mirror) {
		w.lose(m, "b1")
		time.Sleep(3 * spareAfter)
		in, rest := "b4", "b5"
		if slices.Contains(w.Record().InSync, "b5") {
			in, rest = rest, in
		}
		w.WantInSync(slices.Sorted(slices.Values([]string{"b2", "b3", in}))...)
		w.untouched(rest) // nothing was copied to it
		w.wantRole(m, rest, spare, spare)
	})
	withSparesIn(t, 3, 1, "two are out, and there is one spare", func(t *testing.T, w *world, m *raidstorage.Mirror) {
		if err := m.SetQuorum(t.Context(), 1, 1); err != nil {
			t.Fatal(err)
		}
		w.lose(m, "b1")
		time.Sleep(time.Minute)
		w.lose(m, "b2")
		time.Sleep(3 * spareAfter)
		w.WantInSync("b3", "b4")
		w.wantRole(m, "b1", full, spare) // down for the longest time
		w.wantRole(m, "b2", full, full)
		w.wantRole(m, "b4", spare, full)
		if s := m.Status().Condition; s != raidstorage.Degraded {
			t.Errorf("the mirror is %v", s)
		}
		// b1 returns with a new disk. It is a spare now, and replaces b2.
		w.SetDown(false, "b1")
		time.Sleep(2 * time.Minute)
		w.WantInSync("b1", "b3", "b4")
		w.wantRole(m, "b1", full, full)
		w.wantRole(m, "b2", full, spare)
		w.MustCommit(m, 1, "on three")
		w.WantEqual("b1", "b3", "b4")
	})
	withSparesIn(t, 3, 2, "two are out at the same time, and there are two spares", func(t *testing.T, w *world, m *raidstorage.Mirror) {
		if err := m.SetQuorum(t.Context(), 1, 1); err != nil {
			t.Fatal(err)
		}
		w.lose(m, "b1")
		w.lose(m, "b2")
		time.Sleep(spareAfter + time.Minute)
		w.WantInSync("b3", "b4", "b5")
		w.wantRole(m, "b1", full, spare)
		w.wantRole(m, "b2", full, spare)
		w.MustCommit(m, 1, "on three")
		w.WantEqual("b3", "b4", "b5")
	})
}

// withSparesIn runs withSpares as a subtest.
func withSparesIn(t *testing.T, full, spares int, what string, f func(t *testing.T, w *world, m *raidstorage.Mirror)) {
	t.Helper()
	t.Run(what, func(t *testing.T) { withSpares(t, full, spares, f) })
}

// A spare does not replace a backend that an operator has disabled, or any backend when AutoRecover
// is off.
func TestNoSpareIsUsedForADisabledBackendOrWithoutAutoRecover(t *testing.T) {
	withSpares(t, 2, 1, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		if err := m.Disable(t.Context(), "b1", "new disk"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(3 * spareAfter)
		w.untouched("b3")
		w.WantInSync("b2")
		m.Close()
		w.Config.AutoRecover = raidstorage.AutoRecoverOff
		w.SetDown(true, "b1")
		m = w.Start()
		if err := m.Recover(t.Context(), "b1"); err == nil {
			t.Error("b1 is there")
		}
		time.Sleep(3 * spareAfter)
		w.untouched("b3")
		w.WantInSync("b2")
		if err := m.Promote(t.Context(), "b3"); err != nil {
			t.Fatal(err)
		}
		w.WantInSync("b2", "b3")
		w.wantRole(m, "b3", spare, full)
	})
}

// The backend that a spare is about to replace is removed from the configuration, so the spare is
// not needed.
func TestSpareIsNotUsedIfTheFailedBackendIsRemoved(t *testing.T) {
	withSpares(t, 3, 1, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
			if name == "b4" {
				f.Inject(storagetest.Fault{Call: storagetest.CallFinish, After: 10, Times: 1, Kind: storagetest.Hang})
			}
		})
		w.lose(m, "b1")
		time.Sleep(spareAfter + time.Second)
		done := make(chan error, 1)
		go func() { done <- m.Remove(t.Context(), "b1") }()
		synctest.Wait()
		if err := m.Disable(t.Context(), "b1", "it is to go"); err != nil {
			t.Fatal(err)
		}
		w.Backend("b4").Release()
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * spareAfter)
		w.WantInSync("b2", "b3")
		w.wantRole(m, "b4", spare, spare)
		w.MustCommit(m, 1, "on b2 and b3")
	})
}
