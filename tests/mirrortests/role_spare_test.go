package mirrortests

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// spareAfter is how long a backend must be down before a spare replaces it.
const spareAfter = time.Hour

// withSpares runs f in simulated time, with the given numbers of full backends and then spares.
func withSpares(t *testing.T, full, spares int, f func(t *testing.T, w *world, m *raidstorage.Mirror)) {
	t.Helper()
	scenario(t, full+spares, func(t *testing.T, w *world) {
		for i := range spares {
			w.Config.Backends[full+i].Role = spare
		}
		w.Config.AutoRecover, w.Config.SpareAfter = raidstorage.AutoRecoverOn, spareAfter
		w.Config.RetryMin, w.Config.RetryMax = time.Second, time.Minute
		m := w.Start()
		w.Fill(m, 30)
		f(t, w, m)
	})
}

// lose disconnects a backend permanently, and waits until the mirror detects it.
func (w *world) lose(m *raidstorage.Mirror, name string) {
	w.T.Helper()
	w.SetDown(true, name)
	w.Backend(name).CutOff()
	w.MustCommit(m, 1, "without "+name)
	w.WaitState(m, name, raidstorage.StateFailed)
}

// untouched checks that the named spares were never opened.
func (w *world) untouched(names ...string) {
	w.T.Helper()
	for _, name := range names {
		if w.Backend(name) != nil {
			w.T.Errorf("%s was opened", name)
		}
	}
}

func TestSpareReplacesABackendThatStaysDown(t *testing.T) {
	withSpares(t, 2, 1, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		w.lose(m, "b1")
		time.Sleep(spareAfter - time.Minute)
		w.untouched("b3")
		w.WantInSync("b2")
		w.Register.On(func(next raidstorage.Membership) mirrorfixture.RegisterFault { // the swap is a single update
			if b1, b3 := next.Roles["b1"].Actual, next.Roles["b3"].Actual; (b1 == spare) != (b3 == full) || (b3 == full) != slices.Contains(next.InSync, "b3") {
				t.Errorf("a record in between: %v, in sync %v", next.Roles, next.InSync)
			}
			return mirrorfixture.RegisterWorks
		})
		time.Sleep(2 * time.Minute)
		w.WantInSync("b2", "b3")
		w.wantRole(m, "b1", full, spare)
		w.wantRole(m, "b3", spare, full)
		w.MustCommit(m, 1, "on b2 and b3")
		w.WantEqual("b2", "b3")
		s := m.Status()
		if s.Condition != raidstorage.Optimal {
			t.Errorf("the mirror is %v", s.Condition)
		}
		if b := status(t, m, "b1"); b.State != raidstorage.StateStandby || !strings.Contains(b.Reason, "replaced by b3") || !strings.Contains(b.Reason, "connection refused") {
			t.Errorf("b1 is %v: %s", b.State, b.Reason)
		}
		// b1 returns as a spare, and the roles survive a restart.
		w.SetDown(false, "b1")
		time.Sleep(3 * spareAfter)
		w.WantInSync("b2", "b3")
		w.Crash(m)
		m = w.Start()
		time.Sleep(3 * spareAfter)
		w.WantInSync("b2", "b3")
		w.wantRole(m, "b1", full, spare)
		// The operator swaps the roles back.
		if err := m.Promote(t.Context(), "b1"); err != nil {
			t.Fatal(err)
		}
		if err := m.Demote(t.Context(), "b3"); err != nil {
			t.Fatal(err)
		}
		w.wantRole(m, "b1", full, full)
		w.wantRole(m, "b3", spare, spare)
		if s, _ := mirrorfixture.State(m, "b3"); s != raidstorage.StateStandby {
			t.Errorf("b3 is %v", s)
		}
		w.MustCommit(m, 1, "on b1 and b2")
		w.WantEqual("b1", "b2")
		if n := w.wantPrefix("b3", "b1"); n != 1 {
			t.Errorf("the spare lacks %d transactions, want 1", n)
		}
	})
}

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

// An unavailable spare is retried, and another spare is used in the meantime.
func TestAnotherSpareIsUsedIfOneIsUnavailable(t *testing.T) {
	withSpares(t, 2, 2, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		w.SetDown(true, "b3")
		w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
			if name == "b4" {
				f.Inject(storagetest.Fault{Call: storagetest.CallVote, After: 3, Times: 1})
			}
		})
		w.lose(m, "b1")
		time.Sleep(spareAfter + 10*time.Minute)
		w.WantInSync("b2", "b4")
		w.wantRole(m, "b3", spare, spare)
		w.WantEqual("b2", "b4")
	})
}

// A spare that holds a different database is refused, and is not used again.
func TestASpareWithAnotherDatabaseIsRefused(t *testing.T) {
	withSpares(t, 2, 1, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		stray := w.MustCommit(w.Disks[2].Another("stranger"), 50, "of another database")
		w.lose(m, "b1")
		time.Sleep(3 * spareAfter)
		w.WantInSync("b2")
		b := status(t, m, "b3")
		if b.State != raidstorage.StateFailed || !strings.Contains(b.Reason, "diverged") {
			t.Errorf("b3 is %v: %s", b.State, b.Reason)
		}
		if log := w.Log("b3"); len(log) != 1 || log[0].TID != stray {
			t.Errorf("b3 has %d transactions", len(log))
		}
		w.MustCommit(m, 1, "on b2")
	})
}

// The process crashes during the spare's resync. The next process waits for SpareAfter again, and
// then resumes the resync.
func TestSpareResyncResumesAfterARestart(t *testing.T) {
	withSpares(t, 2, 1, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
			if name == "b3" {
				f.Inject(storagetest.Fault{Call: storagetest.CallFinish, After: 10, Kind: storagetest.Hang})
			}
		})
		w.lose(m, "b1")
		time.Sleep(spareAfter + time.Second)
		if err := w.Backend("b3").WaitFor(t.Context(), storagetest.CallFinish, 11); err != nil {
			t.Fatal(err)
		}
		w.Crash(m)
		w.OnOpen(nil)
		if n := len(w.Log("b3")); n < 10 {
			t.Fatalf("the spare has %d transactions", n)
		}
		m = w.Start()
		w.wantRole(m, "b1", full, full)
		time.Sleep(spareAfter - time.Minute)
		w.WantInSync("b2")
		time.Sleep(2 * time.Minute)
		w.WantInSync("b2", "b3")
		w.MustCommit(m, 1, "on b2 and b3")
		w.WantEqual("b2", "b3")
	})
}

// An unconfirmed swap leaves the roles unchanged, and is retried later.
func TestUnconfirmedSpareSwapIsRetried(t *testing.T) {
	t.Parallel()
	for _, fault := range []mirrorfixture.RegisterFault{mirrorfixture.RegisterFails, mirrorfixture.RegisterLosesReply, mirrorfixture.RegisterIsLate} {
		t.Run(fmt.Sprint(fault), func(t *testing.T) {
			withSpares(t, 2, 1, func(t *testing.T, w *world, m *raidstorage.Mirror) {
				w.lose(m, "b1")
				var hits atomic.Int32
				w.Register.On(func(next raidstorage.Membership) mirrorfixture.RegisterFault {
					if next.Roles["b3"].Actual == full {
						if hits.Add(1) == 1 {
							return fault
						}
					}
					return mirrorfixture.RegisterWorks
				})
				time.Sleep(spareAfter + time.Second/2)
				if hits.Load() != 1 {
					t.Fatalf("%d attempts", hits.Load())
				}
				w.Register.Deliver()
				w.wantRole(m, "b1", full, full)
				w.wantRole(m, "b3", spare, spare)
				w.WantInSync("b2")
				w.MustCommit(m, 1, "on b2")
				time.Sleep(time.Minute)
				w.WantInSync("b2", "b3")
				w.wantRole(m, "b1", full, spare)
				w.MustCommit(m, 1, "on b2 and b3")
				w.WantEqual("b2", "b3")
			})
		})
	}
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

// Configuration changes remove a spare that has replaced a backend, the replaced backend, and a
// spare that is being resynced.
func TestSparesAndReplacedBackendsCanBeRemoved(t *testing.T) {
	withSpares(t, 2, 2, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		w.lose(m, "b1")
		time.Sleep(spareAfter + time.Minute)
		in, rest := "b3", "b4"
		if slices.Contains(w.Record().InSync, "b4") {
			in, rest = rest, in
		}
		w.wantRole(m, in, spare, full)
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "a quorum of two without the stand-in",
			m.Change(t.Context(), func() raidstorage.Change {
				c := m.Settings()
				c.Backends = slices.DeleteFunc(c.Backends, func(b raidstorage.Backend) bool { return b.Name == in })
				c.WriteQuorum = 2
				return c
			}()))
		if err := m.Remove(t.Context(), in); err != nil {
			t.Fatal(err)
		}
		w.WantInSync("b2")
		w.MustCommit(m, 1, "on b2")
		if err := m.Promote(t.Context(), rest); err != nil {
			t.Fatal(err)
		}
		w.WantInSync("b2", rest)
		if err := m.Remove(t.Context(), "b1"); err != nil { // the failed backend
			t.Fatal(err)
		}
		w.MustCommit(m, 1, "on two")
		w.WantEqual("b2", rest)
		if r := w.Record(); r.Roles["b1"] != (raidstorage.MemberRole{}) || slices.Contains(r.Members, "b1") {
			t.Errorf("the record still has b1: %+v", r)
		}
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

// A spare that is made asynchronous while it is being opened does not replace the failed backend.
func TestSpareWhoseRoleChangesReplacesNoBackend(t *testing.T) {
	withSpares(t, 2, 1, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		var once sync.Once
		w.OnOpen(func(name string, _ *storagetest.FaultyStorage) {
			if name == "b3" {
				once.Do(func() { w.setRole(m, "b3", raidstorage.RoleAsync) })
			}
		})
		w.lose(m, "b1")
		time.Sleep(spareAfter + time.Minute)
		w.WaitState(m, "b3", raidstorage.StateFollowing)
		w.WantInSync("b2")
		w.wantRole(m, "b3", raidstorage.RoleAsync, raidstorage.RoleAsync)
		w.wantRole(m, "b1", full, full)
	})
}
