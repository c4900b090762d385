package mirrortests

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A recovery is interrupted, and the others are packed before the next attempt. The transactions
// already copied do not count as foreign, with or without a restart (rule V11).
func TestTransactionsCopiedByAnInterruptedRecoveryAreNotForeign(t *testing.T) {
	t.Parallel()
	for _, dies := range []bool{false, true} { // whether the server or only the connection fails
		for _, restart := range []bool{false, true} {
			t.Run(fmt.Sprintf("dies %v, restart %v", dies, restart), func(t *testing.T) {
				t.Parallel()
				scenarioIn(t, 2, func(t *testing.T, w *world) {
					m := w.Start()
					w.tree(m)
					if err := m.Disable(t.Context(), "b2", "test"); err != nil {
						t.Fatal(err)
					}
					for i := range 6 {
						w.MustCommit(m, 1, storagetest.Pickled(fmt.Sprint("revision ", i)))
						time.Sleep(time.Minute)
					}
					before := len(w.Log("b2"))
					broken := make(chan struct{})
					w.OnOpen(func(_ string, s *storagetest.FaultyStorage) {
						w.OnOpen(nil)
						s.Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Observe, After: 3, Times: 1, Hook: func() {
							if dies {
								w.Die()
							} else {
								s.CutOff()
							}
							close(broken)
						}})
					})
					recovered := make(chan error, 1)
					go func() { recovered <- m.Recover(t.Context(), "b2") }()
					<-broken
					if dies {
						w.Crash(m)
					}
					if err := <-recovered; err == nil || len(w.Log("b2")) == before {
						t.Fatalf("the recovery did not break off in the middle: %v, %d transactions", err, len(w.Log("b2")))
					}
					w.SetDown(true, "b2")
					if dies {
						m = w.Start()
					}
					w.MustCommit(m, 1, storagetest.Pickled("the last"))
					mustPack(t, m, raidstorage.MaxTID)
					if restart {
						m.Close()
					}
					w.SetDown(false, "b2")
					if restart {
						m = w.Start()
					}
					if err := m.Recover(t.Context(), "b2"); err != nil {
						t.Error(err)
					}
					wantStates(t, m, "b1", "b2")
				})
			})
		}
	}
}

// A cluster's membership store is down, and commits continue without it. A recovery that fails
// repeatedly does not try to update the record during the outage.
func TestFailingRecoveryBlocksNoCommitsDuringAMembershipStoreOutage(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		w.Config.WriteQuorum, w.Config.StartQuorum = 1, 1
		var out atomic.Bool
		w.Config.Membership = mirrorfixture.TermStore{Register: w.Register, Number: 1, Out: out.Load}
		m := w.Start()
		w.MustCommit(m, 1, "one")
		w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
			if name == "b2" {
				f.Inject(storagetest.Fault{Call: storagetest.CallRestore, Kind: storagetest.Fail})
			}
		})
		w.Backend("b2").CutOff()
		for range 10 {
			w.MustCommit(m, 1, "two")
		}
		<-time.After(10 * time.Minute)
		w.WantInSync("b1")
		out.Store(true)
		w.Register.On(func(raidstorage.Membership) mirrorfixture.RegisterFault {
			if out.Load() {
				return mirrorfixture.RegisterFails
			}
			return mirrorfixture.RegisterWorks
		})
		for range 20 {
			w.MustCommit(m, 1, "while the register is out")
			<-time.After(30 * time.Second) // simulated time
		}
	})
}
