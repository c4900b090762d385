package mirrortests

import (
	"fmt"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// startDecided starts from b1, as a restore does.
func startDecided(t *testing.T, w *world) *raidstorage.Mirror {
	t.Helper()
	cfg := w.Config
	cfg.Force = []string{"b1"}
	opening.Args(&cfg).Decided = true
	m, err := raidstorage.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.Close() })
	return m
}

func wantQuorums(t *testing.T, m *raidstorage.Mirror, write, start int, warning bool) {
	t.Helper()
	st := m.Status()
	warns := slices.ContainsFunc(st.Warnings, func(w raidstorage.Warning) bool { return w.Kind == "quorum-lowered" })
	if got := m.Settings().StartQuorum; st.WriteQuorum != write || got != start || warns != warning {
		t.Fatalf("quorums %d and %d, warnings %v; want %d and %d, warning %v", st.WriteQuorum, got, st.Warnings, write, start, warning)
	}
}

// Without rule O11: Commits fail for hours after a restore, or the operator sets write-quorum 1, and it
// stays forever.
func TestDefaultQuorumStartsAtOneAfterADecision(t *testing.T) {
	for _, hasRecord := range []bool{false, true} {
		t.Run(fmt.Sprint("record ", hasRecord), func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				w.Config.AutoRecover = raidstorage.AutoRecoverOn
				if hasRecord {
					w.Start().Close()
				}
				w.SetDown(true, "b2", "b3")
				m := startDecided(t, w)
				w.MustCommit(m, 1, "alone")
				m.Close()
				m = w.Start()
				w.MustCommit(m, 1, "after a restart")
				if err := m.SetReadPolicy(t.Context(), w.Config.ReadPolicy^1); err != nil {
					t.Fatal(err)
				}
				w.SetDown(false, "b2")
				w.WaitState(m, "b2", raidstorage.StateInSync)
				wantQuorums(t, m, 1, 1, true)
				w.SetDown(false, "b3")
				w.WaitState(m, "b3", raidstorage.StateInSync)
				wantQuorums(t, m, 2, 2, false)
				m.Close()
				w.SetDown(true, "b3")
				wantQuorums(t, w.Start(), 2, 2, false)
			})
		})
	}
}

func TestExplicitQuorumsHoldAfterADecision(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.AutoRecover, w.Config.WriteQuorum = raidstorage.AutoRecoverOn, 2
		w.SetDown(true, "b2", "b3")
		m := startDecided(t, w)
		_, err := mirrorfixture.Commit(m, 1, "alone")
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "a commit below the quorum", err)
		for _, q := range [][2]int{{0, 2}, {0, 0}, {1, 0}} {
			if err := m.SetQuorum(t.Context(), q[0], q[1]); err != nil {
				t.Fatal(err)
			}
			wantQuorums(t, m, 1, max(1, q[1]), q[0] == 0)
		}
		w.SetDown(false, "b2", "b3")
		w.WaitState(m, "b2", raidstorage.StateInSync)
		w.WaitState(m, "b3", raidstorage.StateInSync)
		wantQuorums(t, m, 1, 1, false)
	})
}

func TestRemovingALostBackendEndsTheInterimQuorum(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.SetDown(true, "b2", "b3")
		m := startDecided(t, w)
		if err := m.Remove(t.Context(), "b3"); err != nil {
			t.Fatal(err)
		}
		wantQuorums(t, m, 1, 1, false)
	})
}

func TestDecisionIsIndependentOfTheForceFlag(t *testing.T) {
	for _, flag := range [][]string{nil, {"b1"}, {"b2"}} {
		t.Run(fmt.Sprint(flag), func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				w.Config.AutoRecover, w.Config.Force = raidstorage.AutoRecoverOn, flag
				m := w.Start()
				for i := range 3 {
					w.WaitState(m, mirrorfixture.Name(i), raidstorage.StateInSync)
				}
				w.MustCommit(m, 1, "one")
				m.Close()
				w.SetDown(true, "b2", "b3")
				w.MustCommit(startDecided(t, w), 1, "two")
				if r := w.Record(); !slices.Equal(r.Forced, flag) || r.Obeyed != nil {
					t.Errorf("after -force %v, the record has %v and %v", flag, r.Forced, r.Obeyed)
				}
			})
		})
	}
}
