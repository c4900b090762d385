package mirrortests

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// changing runs f in simulated time with n+more disks, and a mirror with data on the first n.
func changing(t *testing.T, n, more int, f func(t *testing.T, w *world, m *raidstorage.Mirror)) {
	t.Helper()
	t.Parallel()
	changingIn(t, n, more, f)
}

func changingIn(t *testing.T, n, more int, f func(t *testing.T, w *world, m *raidstorage.Mirror)) {
	t.Helper()
	scenarioIn(t, n+more, func(t *testing.T, w *world) {
		f(t, w, w.StartOn(n))
	})
}

// wantBackends checks the configured backends, in order.
func wantBackends(t *testing.T, m *raidstorage.Mirror, names ...string) {
	t.Helper()
	var got []string
	for _, b := range m.Status().Backends {
		got = append(got, b.Name)
	}
	if !slices.Equal(got, names) {
		t.Errorf("members are %v, want %v", got, names)
	}
}

func TestAnAddedBackendCountsOnlyWhenItWasRecovered(t *testing.T) {
	changing(t, 2, 1, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		if err := m.Add(t.Context(), w.All[2]); err != nil {
			t.Fatal(err)
		}
		wantBackends(t, m, "b1", "b2", "b3")
		w.WantInSync("b1", "b2")
		if s, _ := mirrorfixture.State(m, "b3"); s != raidstorage.StateFailed {
			t.Errorf("b3 is %v", s)
		}
		if r := w.Record(); !slices.Equal(r.New, []string{"b3"}) || !slices.Equal(r.Members, []string{"b1", "b2", "b3"}) {
			t.Errorf("record is %+v", r)
		}
		w.MustCommit(m, 1, "without b3")
		if err := m.Recover(t.Context(), "b3"); err != nil {
			t.Fatal(err)
		}
		w.MustCommit(m, 1, "with b3")
		w.WantInSync("b1", "b2", "b3")
		w.WantEqual("b1", "b2", "b3")
		if r := w.Record(); len(r.New) > 0 {
			t.Errorf("new are %v", r.New)
		}
	})
}

func TestAnAddedBackendIsRecoveredByItself(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		w.All = w.Config.Backends
		w.Config.Backends = w.All[:2:2]
		m := w.Start()
		w.Fill(m, 50)
		if err := m.Add(t.Context(), w.All[2]); err != nil {
			t.Fatal(err)
		}
		w.WaitState(m, "b3", raidstorage.StateInSync)
		w.WantEqual("b1", "b2", "b3")
	})
}

// A storage with a matching tail and a different earlier transaction must not join.
func TestAddedBackendIsComparedInFull(t *testing.T) {
	for _, how := range []string{"added", "configured before a start"} {
		t.Run(how, func(t *testing.T) {
			changing(t, 2, 1, func(t *testing.T, w *world, m *raidstorage.Mirror) {
				copyLog(t, w.Disks[0].Another("source"), w.Disks[2].Another("target"))
				w.forge(2, 3, func(txn *storagetest.LogTransaction) { txn.Description = "forged" })
				if how == "added" {
					if err := m.Add(t.Context(), w.All[2]); err != nil {
						t.Fatal(err)
					}
				} else {
					w.Crash(m)
					w.Config.Backends = w.All
					m = w.Start()
				}
				mirrorfixture.WantErr[*raidstorage.DivergedError](t, "Recover", m.Recover(t.Context(), "b3"))
				w.WantInSync("b1", "b2")
			})
		})
	}
}

func TestRemovedBackendLeavesTheInSyncSetBeforeItIsClosed(t *testing.T) {
	changing(t, 3, 0, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		gone := w.Backend("b2")
		inRecord := true
		w.observe("b2", storagetest.CallClose, func() { inRecord = slices.Contains(w.Record().InSync, "b2") })
		if err := m.Remove(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		if inRecord {
			t.Error("the backend was closed while it was recorded as in sync, or not at all")
		}
		if _, err := gone.LastTID(t.Context()); !errors.Is(err, raidstorage.ErrClosed) {
			t.Errorf("the removed storage returned %v, want ErrClosed", err)
		}
		wantBackends(t, m, "b1", "b3")
		w.WantInSync("b1", "b3")
		w.MustCommit(m, 1, "x")
		if s := m.Status(); s.Condition != raidstorage.Optimal {
			t.Errorf("the mirror is %v: %s", s.Condition, s.Reason)
		}
		mirrorfixture.WantErr[*raidstorage.InvalidError](t, "Recover", m.Recover(t.Context(), "b2"))
		mirrorfixture.WantErr[*raidstorage.InvalidError](t, "Disable", m.Disable(t.Context(), "b2", "x"))
		mirrorfixture.WantErr[*raidstorage.InvalidError](t, "Remove", m.Remove(t.Context(), "b2"))
	})
}

// A backend that does not respond does not count, whatever its last known state.
func TestChangeCountsOnlyBackendsThatRespond(t *testing.T) {
	changing(t, 3, 0, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		c := w.Only(m, "b1", "b2")
		c.WriteQuorum, c.StartQuorum = 2, 2
		w.Backend("b2").CutOff()
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "Change", m.Change(t.Context(), c))
		wantBackends(t, m, "b1", "b2", "b3")
		w.MustCommit(m, 1, "x")
		w.WantEqual("b1", "b3")
	})
}

func TestAnInvalidChangeIsRefusedAtOnce(t *testing.T) {
	changing(t, 2, 0, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		for what, change := range map[string]func(c *raidstorage.Change){
			"none":     func(c *raidstorage.Change) { c.Backends = nil },
			"twice":    func(c *raidstorage.Change) { c.Backends = append(c.Backends, c.Backends[0]) },
			"no open":  func(c *raidstorage.Change) { c.Backends = append(c.Backends, raidstorage.Backend{Name: "b9"}) },
			"quorum":   func(c *raidstorage.Change) { c.WriteQuorum = 3 },
			"policy":   func(c *raidstorage.Change) { c.ReadPolicy = 99 },
			"timeouts": func(c *raidstorage.Change) { c.Timeouts.Vote = -1 },
		} {
			c := m.Settings()
			change(&c)
			_, err := m.Plan(c)
			mirrorfixture.WantErr[*raidstorage.InvalidError](t, what, err)
			mirrorfixture.WantErr[*raidstorage.InvalidError](t, what, m.Change(t.Context(), c))
		}
		mirrorfixture.WantErr[*raidstorage.InvalidError](t, "Add", m.Add(t.Context(), w.All[0]))
		mirrorfixture.WantErr[*raidstorage.InvalidError](t, "Replace", m.Replace(t.Context(), "b1", raidstorage.Backend{}))
		m.Close()
		if err := m.SetQuorum(t.Context(), 1, 1); !errors.Is(err, raidstorage.ErrClosed) {
			t.Errorf("after Close: %v", err)
		}
	})
}

// Plan and the events describe the same change, and the new settings take effect.
func TestPlanAndEventsDescribeTheSameChange(t *testing.T) {
	changing(t, 3, 1, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		c := w.Only(m, "b4", "b3", "b1")
		c.ReadPolicy, c.StartQuorum, c.Timeouts.Vote = raidstorage.PrimaryFirst, 1, time.Second
		d, err := m.Plan(c)
		if err != nil {
			t.Fatal(err)
		}
		want := "add backend b4; remove backend b2, which is in sync; order backends as b4, b3, b1; " +
			"start quorum from 2 to 1; read policy from round robin to primary first; vote timeout from 10s to 1s"
		if d.String() != want {
			t.Errorf("the difference is %q, want %q", d, want)
		}
		wantBackends(t, m, "b1", "b2", "b3")
		events := m.Watch(t.Context())
		if err := m.Change(t.Context(), c); err != nil {
			t.Fatal(err)
		}
		for e := range events {
			if e.Kind == raidstorage.EventChange {
				if e.Reason != want || !strings.Contains(e.String(), want) {
					t.Errorf("the event has the wrong reason: %q", e)
				}
				break
			}
		}
		if d, err := m.Plan(c); err != nil || d.Settings != nil || d.Order != nil {
			t.Errorf("afterwards the difference is %v, %v", d, err)
		}
		loads := func(name string) int64 {
			for _, b := range m.Status().Backends {
				if b.Name == name {
					return b.Counters.Loads
				}
			}
			return -1
		}
		before := loads("b1")
		for range 10 {
			mirrorfixture.WantData(t, m, 1, string(w.mustLoad(m, 1)))
		}
		if after := loads("b1"); after != before {
			t.Errorf("b1 had %d loads more, although b3 is the first one in sync", after-before)
		}
		if err := m.Change(t.Context(), m.Settings()); err != nil {
			t.Errorf("Change with unchanged settings returned %v", err)
		}
	})
}

func (w *world) mustLoad(m raidstorage.Storage, oid raidstorage.OID) []byte {
	w.T.Helper()
	rev, err := m.LoadBefore(w.T.Context(), oid, raidstorage.MaxTID)
	if err != nil {
		w.T.Fatal(err)
	}
	return rev.Data
}

// Remove cancels the recovery of the removed backend instead of waiting for it.
func TestRemovingABackendCancelsItsRecovery(t *testing.T) {
	t.Parallel()
	for _, noWait := range []bool{false, true} {
		t.Run(fmt.Sprint("no wait ", noWait), func(t *testing.T) { testRemoveCancelsRecovery(t, noWait) })
	}
}

func testRemoveCancelsRecovery(t *testing.T, noWait bool) {
	changing(t, 3, 0, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		if err := m.Disable(t.Context(), "b3", "x"); err != nil {
			t.Fatal(err)
		}
		w.Fill(m, 20)
		w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
			f.Inject(storagetest.Fault{Call: storagetest.CallRestore, Kind: storagetest.Hang})
		})
		recovered := make(chan error, 1)
		go func() { recovered <- m.Recover(t.Context(), "b3") }()
		w.WaitState(m, "b3", raidstorage.StateRecovering)
		w.Backend("b3").WaitFor(t.Context(), storagetest.CallRestore, 1)
		began := time.Now()
		c := w.Only(m, "b1", "b2")
		c.NoWait = noWait
		if err := m.Change(t.Context(), c); err != nil {
			t.Fatal(err)
		}
		if waited := time.Since(began); waited > 0 {
			t.Errorf("Change waited %v instead of canceling the recovery", waited)
		}
		if err := <-recovered; err == nil {
			t.Error("the recovery reported success")
		}
		wantBackends(t, m, "b1", "b2")
		w.WantInSync("b1", "b2")
	})
}
