package mirrortests

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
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
