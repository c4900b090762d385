package mirrortests

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestStatusAndWatchAgree(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		m := w.Start()
		if s := m.Status(); s.Condition != raidstorage.Optimal || s.Reason != "" {
			t.Errorf("at first the mirror is %v (%s)", s.Condition, s.Reason)
		}
		synctest.Wait() // until the startup events have been delivered
		events := m.Watch(t.Context())
		w.MustCommit(m, 1, "x")
		w.SetDown(true, "b2")
		w.Backend("b2").CutOff()
		w.MustCommit(m, 1, "y")
		tid := w.MustCommit(m, 1, "z")
		synctest.Wait()
		s := m.Status()
		b2 := s.Backends[1]
		if s.Condition != raidstorage.Degraded || !strings.Contains(s.Reason, "b2") || s.LastTID != tid {
			t.Errorf("the mirror is %v (%s), last %v", s.Condition, s.Reason, s.LastTID)
		}
		if b2.State != raidstorage.StateFailed || b2.LagTransactions != 2 || b2.Counters.Faults == 0 || b2.LastTID == 0 {
			t.Errorf("b2: %+v", b2)
		}
		w.SetDown(false, "b2")
		w.WaitState(m, "b2", raidstorage.StateInSync)
		var states []string
		var recovery, record int
		for m.Status().Condition != raidstorage.Optimal || len(states) < 4 {
			switch e := <-events; {
			case e.Kind == raidstorage.EventState && e.Backend == "b2":
				states = append(states, e.To.String())
			case e.Kind == raidstorage.EventRecovery:
				recovery++
			case e.Kind == raidstorage.EventMembership:
				record++
			}
		}
		if want := []string{"suspect", "failed", "recovering", "in sync"}; !slices.Equal(states[:2], want[:2]) || !slices.Equal(states[len(states)-2:], want[2:]) {
			t.Errorf("b2 went through %v, want %v", states, want)
		}
		if recovery == 0 || record == 0 {
			t.Errorf("%d events of recoveries, %d of the record", recovery, record)
		}
		history := m.Status().Backends[1].History
		if got := history[len(history)-1].To; got != raidstorage.StateInSync {
			t.Errorf("the history ends with %v", got)
		}
	})
}

// If a backend's disk was emptied while it was down, its lag is what remains to be copied, not what
// was committed since it left. No lag is reported while it is unknown.
func TestLagCountsOnlyUncopiedTransactions(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.Fill(m, 20)
		if err := m.Disable(t.Context(), "b2", "test"); err != nil {
			t.Fatal(err)
		}
		w.Disks[1] = memstorage.New("b2")
		w.MustCommit(m, 1, "while it is out")
		all := int64(len(w.Log("b1")))
		copied := int64(0)
		w.OnOpen(func(_ string, s *storagetest.FaultyStorage) {
			s.Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Observe, Hook: func() {
				b := m.Status().Backends[1]
				if b.LagTransactions != all-copied {
					t.Errorf("%d of %d transactions are copied, and the lag is %d", copied, all, b.LagTransactions)
				}
				copied++
			}})
			if b := m.Status().Backends[1]; b.Recovery != nil && b.LagTransactions != -1 {
				t.Errorf("nothing was compared, and the lag is %d", b.LagTransactions)
			}
		})
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		if copied != all {
			t.Errorf("%d of %d transactions were copied", copied, all)
		}
		if b := m.Status().Backends[1]; b.LagTransactions != 0 {
			t.Errorf("in sync, and %d behind", b.LagTransactions)
		}
	})
}

// The status shows that commits are refused although enough backends are in sync, for example
// because the record's disk is full or read-only. The status recovers without a commit.
func TestStatusShowsThatCommitsAreRefused(t *testing.T) {
	t.Parallel()
	refused := func(t *testing.T, m *raidstorage.Mirror, why string) {
		t.Helper()
		if _, err := mirrorfixture.Commit(m, 1, "two"); err == nil {
			t.Error("a commit succeeds")
		}
		if s := m.Status(); s.Condition != raidstorage.Failed || !strings.Contains(s.Reason, why) {
			t.Errorf("the mirror is %v (%s), want failed as %s", s.Condition, s.Reason, why)
		}
	}
	works := func(t *testing.T, w *world, m *raidstorage.Mirror, want raidstorage.Condition) {
		t.Helper()
		idle(10 * time.Minute)
		if s := m.Status(); s.Condition != want || strings.Contains(s.Reason, "membership store") {
			t.Errorf("afterwards the mirror is %v (%s), want %v", s.Condition, s.Reason, want)
		}
		w.MustCommit(m, 1, "three")
	}
	t.Run("no ids can be reserved", func(t *testing.T) {
		scenario(t, 2, func(t *testing.T, w *world) {
			m := w.Start()
			w.MustCommit(m, 1, "one")
			w.Register.Cut()
			idle(time.Minute)
			refused(t, m, mirrorfixture.ErrRegister.Error())
			w.Register.Renew()
			works(t, w, m, raidstorage.Optimal)
		})
	})
	t.Run("a failed backend cannot be removed from the membership record", func(t *testing.T) {
		scenario(t, 2, func(t *testing.T, w *world) {
			m := w.Start()
			w.MustCommit(m, 1, "one")
			w.Register.Cut()
			w.SetDown(true, "b2")
			w.Backend("b2").CutOff()
			refused(t, m, mirrorfixture.ErrRegister.Error())
			idle(time.Minute)
			refused(t, m, mirrorfixture.ErrRegister.Error())
			w.Register.Renew()
			works(t, w, m, raidstorage.Degraded)
		})
	})
	t.Run("fewer backends remain than the start quorum", func(t *testing.T) {
		scenario(t, 2, func(t *testing.T, w *world) {
			w.Config.WriteQuorum, w.Config.StartQuorum = 1, 2
			w.Config.AutoRecover = raidstorage.AutoRecoverOn
			m := w.Start()
			w.MustCommit(m, 1, "one")
			w.SetDown(true, "b2")
			w.Backend("b2").CutOff()
			idle(time.Minute)
			refused(t, m, "in sync")
			w.SetDown(false, "b2")
			works(t, w, m, raidstorage.Optimal)
		})
	})
}
