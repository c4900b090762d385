package mirrortests

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

func TestChangeThatBreaksTheQuorumIsRefusedAtomically(t *testing.T) {
	t.Parallel()
	for what, test := range map[string]struct {
		quorum int
		change func(w *world, m *raidstorage.Mirror) raidstorage.Change
	}{
		"the only one in sync is removed": {1, func(w *world, m *raidstorage.Mirror) raidstorage.Change {
			return w.Only(m, "b3", "b4")
		}},
		"write quorum is above those in sync": {1, func(w *world, m *raidstorage.Mirror) raidstorage.Change {
			c := w.Only(m, "b1", "b2", "b3", "b4")
			c.WriteQuorum = 3
			return c
		}},
		"start quorum is above those in sync": {1, func(w *world, m *raidstorage.Mirror) raidstorage.Change {
			c := w.Only(m, "b1", "b2", "b3")
			c.StartQuorum = 3
			return c
		}},
		"one of the write quorum is removed": {2, func(w *world, m *raidstorage.Mirror) raidstorage.Change {
			return w.Only(m, "b1", "b3", "b4")
		}},
		"one of the write quorum is replaced": {2, func(w *world, m *raidstorage.Mirror) raidstorage.Change {
			c := m.Settings()
			c.Backends[1].Open = w.All[3].Open
			return c
		}},
		"the default quorum of five": {2, func(w *world, m *raidstorage.Mirror) raidstorage.Change {
			c := w.Only(m, "b1", "b2", "b3", "b4", "b5")
			c.WriteQuorum, c.StartQuorum = 0, 0
			return c
		}},
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			scenarioIn(t, 5, func(t *testing.T, w *world) {
				w.All = w.Config.Backends
				w.Config.Backends = w.All[:2:2]
				w.Config.WriteQuorum = test.quorum
				m := w.Start()
				w.Fill(m, 10)
				before, record := m.Settings(), w.Record()
				c := test.change(w, m)
				_, err := m.Plan(c)
				mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "Plan", err)
				e := mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "Change", m.Change(t.Context(), c))
				if !strings.Contains(e.Error(), "too few backends would remain in sync") {
					t.Errorf("the reason is %q", e)
				}
				if diff := cmp.Diff(before, m.Settings()); diff != "" {
					t.Errorf("the settings changed:\n%s", diff)
				}
				if got := w.Record(); got.Epoch != record.Epoch {
					t.Errorf("the record changed: %s", got.Reason)
				}
				w.MustCommit(m, 1, "as before")
				w.WantEqual("b1", "b2")
			})
		})
	}
}

func TestNewQuorumAppliesFromTheNextCommit(t *testing.T) {
	changing(t, 3, 0, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		if err := m.SetQuorum(t.Context(), 3, 1); err != nil {
			t.Fatal(err)
		}
		w.Backend("b2").CutOff()
		_, err := mirrorfixture.Commit(m, 1, "refused")
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "commit", err)
		// Lowering the quorum restores service, even after a change that was refused.
		if err := m.SetQuorum(t.Context(), 2, 1); err != nil {
			t.Fatal(err)
		}
		w.MustCommit(m, 1, "accepted")
		w.WantInSync("b1", "b3")
		w.WantEqual("b1", "b3")
	})
}

// Lowering StartQuorum stops a mirror from waiting for a dead backend.
func TestLoweringTheStartQuorumEndsTheWaitForADeadBackend(t *testing.T) {
	changing(t, 2, 0, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		if err := m.SetQuorum(t.Context(), 2, 2); err != nil {
			t.Fatal(err)
		}
		w.SetDown(true, "b2")
		w.Backend("b2").CutOff()
		_, err := mirrorfixture.Commit(m, 1, "refused")
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "commit", err)
		<-time.After(time.Minute)
		w.WantInSync("b1", "b2")
		c := w.Only(m, "b1")
		c.WriteQuorum, c.StartQuorum = 1, 1
		if err := m.Change(t.Context(), c); err != nil {
			t.Fatal(err)
		}
		w.WantInSync("b1")
		w.MustCommit(m, 1, "accepted")
	})
}

// A dead backend can be removed although too few remain already, because that makes nothing worse.
func TestDeadBackendCanBeRemovedBelowTheQuorum(t *testing.T) {
	changing(t, 3, 1, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		w.SetDown(true, "b2", "b3")
		if err := m.SetQuorum(t.Context(), 2, 1); err != nil {
			t.Fatal(err)
		}
		w.Backend("b2").CutOff()
		w.Backend("b3").CutOff()
		_, err := mirrorfixture.Commit(m, 1, "refused")
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "commit", err)
		w.WaitState(m, "b2", raidstorage.StateFailed)
		w.WaitState(m, "b3", raidstorage.StateFailed)
		if err := m.Replace(t.Context(), "b3", w.All[3]); err != nil {
			t.Fatal(err)
		}
		if err := m.Recover(t.Context(), "b4"); err != nil {
			t.Fatal(err)
		}
		w.MustCommit(m, 1, "accepted")
		w.WantInSync("b1", "b4")
	})
}
