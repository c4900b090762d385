package mirrortests

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// setRole changes the configured role of one backend.
func (w *world) setRole(m *raidstorage.Mirror, name string, role raidstorage.Role) {
	w.T.Helper()
	c := m.Settings()
	for i := range c.Backends {
		if c.Backends[i].Name == name {
			c.Backends[i].Role = role
		}
	}
	if err := m.Change(context.Background(), c); err != nil {
		w.T.Errorf("Change of %s to %v: %v", name, role, err)
	}
}

func TestPromote(t *testing.T) {
	following(t, 2, func(t *testing.T, w *world, name string) {
		m := w.Start()
		w.Fill(m, 20)
		synctest.Wait()
		if err := m.Promote(t.Context(), name); err != nil {
			t.Fatal(err)
		}
		w.WantInSync("b1", "b2", "b3")
		w.wantRole(m, name, async, full)
		w.MustCommit(m, 1, "on three")
		w.WantEqual("b1", "b2", "b3")
		if err := m.Promote(t.Context(), name); err != nil {
			t.Errorf("once more: %v", err)
		}
		// The promoted backend is the only one left, and commits acknowledged now are not lost.
		w.SetDown(true, "b1", "b2")
		w.Backend("b1").CutOff()
		w.Backend("b2").CutOff()
		w.MustCommit(m, 1, "on the promoted one alone")
		w.WantInSync("b3")
		w.Crash(m)
		m = w.Start()
		mirrorfixture.WantData(t, m, 1, "on the promoted one alone")
		w.SetDown(false, "b1", "b2")
		for _, name := range []string{"b1", "b2"} {
			if err := m.Recover(t.Context(), name); err != nil {
				t.Fatal(err)
			}
		}
		w.WantEqual("b1", "b2", "b3")
		if err := m.Demote(t.Context(), name); err != nil {
			t.Fatal(err)
		}
		w.wantRole(m, name, async, async)
		w.MustCommit(m, 1, "on two")
		synctest.Wait()
		w.WantEqual("b1", "b2", "b3")
		w.WantInSync("b1", "b2")
	})
}

// A promoted backend counts as in sync from the update of the record, and not earlier.
func TestPromotionIsOneMembershipUpdate(t *testing.T) {
	following(t, 2, func(t *testing.T, w *world, name string) {
		m := w.Start()
		w.Fill(m, 20)
		synctest.Wait()
		w.Register.On(func(next raidstorage.Membership) mirrorfixture.RegisterFault {
			if (next.Roles[name].Actual == full) != slices.Contains(next.InSync, name) {
				t.Errorf("a record in between: roles %v, in sync %v", next.Roles, next.InSync)
			}
			return mirrorfixture.RegisterWorks
		})
		if err := m.Promote(t.Context(), name); err != nil {
			t.Fatal(err)
		}
		if err := m.Demote(t.Context(), name); err != nil {
			t.Fatal(err)
		}
	})
}

// An unconfirmed role change has no effect, however the membership store failed and even if the
// update arrives late.
func TestUnconfirmedRoleChangeHasNoEffect(t *testing.T) {
	t.Parallel()
	for _, fault := range []mirrorfixture.RegisterFault{mirrorfixture.RegisterFails, mirrorfixture.RegisterLosesReply, mirrorfixture.RegisterIsLate} {
		for _, promote := range []bool{true, false} {
			scenarioIn(t, 3, func(t *testing.T, w *world) {
				w.Config.Backends[2].Role = async
				m := w.Start()
				w.Fill(m, 20)
				synctest.Wait()
				change, from, inSync := m.Promote, async, []string{"b1", "b2"}
				if !promote {
					if err := m.Promote(t.Context(), "b3"); err != nil {
						t.Fatal(err)
					}
					change, from, inSync = m.Demote, full, []string{"b1", "b2", "b3"}
				}
				hit := false
				w.Register.On(func(next raidstorage.Membership) mirrorfixture.RegisterFault {
					if !hit && (next.Roles["b3"].Actual == full) == promote {
						hit = true
						return fault
					}
					return mirrorfixture.RegisterWorks
				})
				mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "the change", change(t.Context(), "b3"))
				if !hit {
					t.Fatal("the register was not asked")
				}
				w.Register.Deliver()
				w.WantInSync(inSync...)
				w.wantRole(m, "b3", async, from)
				w.MustCommit(m, 1, "afterwards")
				time.Sleep(time.Minute)
				w.WantEqual("b1", "b2", "b3")
				w.WantInSync(inSync...)
				if r := m.Status().Condition; r != raidstorage.Optimal {
					t.Errorf("the mirror is %v", r)
				}
				if err := change(t.Context(), "b3"); err != nil {
					t.Errorf("the next time: %v", err)
				}
				w.wantRole(m, "b3", async, map[bool]raidstorage.Role{true: full, false: async}[promote])
				m.Close()
			})
		}
	}
}

// If the process crashes during the change, or the record cannot be reverted, the mirror is
// consistent with either role.
func TestCrashDuringARoleChangeLeavesAConsistentMirror(t *testing.T) {
	t.Parallel()
	for _, promote := range []bool{true, false} {
		scenarioIn(t, 3, func(t *testing.T, w *world) {
			w.Config.Backends[2].Role = async
			m := w.Start()
			w.Fill(m, 20)
			synctest.Wait()
			change, to := m.Promote, full
			if !promote {
				if err := m.Promote(t.Context(), "b3"); err != nil {
					t.Fatal(err)
				}
				change, to = m.Demote, async
			}
			w.Register.On(func(next raidstorage.Membership) mirrorfixture.RegisterFault {
				if (next.Roles["b3"].Actual == full) == promote {
					return mirrorfixture.RegisterDies
				}
				return mirrorfixture.RegisterWorks
			})
			if err := change(t.Context(), "b3"); err == nil {
				t.Error("the role change reported success despite the crash")
			}
			if _, err := mirrorfixture.Commit(m, 1, "while the register is dead"); err == nil {
				t.Error("a commit went on before the record was settled")
			}
			w.Crash(m)
			m = w.Start()
			w.wantRole(m, "b3", async, to)
			w.MustCommit(m, 1, "afterwards")
			time.Sleep(time.Minute)
			w.WantEqual("b1", "b2", "b3")
			m.Close()
		})
	}
}

// The promotion of a hanging backend times out and changes nothing.
func TestPromotionOfAHungBackendTimesOut(t *testing.T) {
	following(t, 2, func(t *testing.T, w *world, name string) {
		m := w.Start()
		w.Fill(m, 5)
		synctest.Wait()
		w.Backend(name).Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Hang})
		began := time.Now()
		err := m.Promote(t.Context(), name)
		if took := time.Since(began); err == nil || took > time.Minute {
			t.Errorf("Promote: %v after %v", err, took)
		}
		w.wantRole(m, name, async, async)
		w.MustCommit(m, 1, "without it")
		w.WantInSync("b1", "b2")
		w.WaitState(m, name, raidstorage.StateFollowing)
		synctest.Wait()
		w.WantEqual("b1", name)
	})
}

// A backend that becomes full during its comparison as an asynchronous one is recovered. It must
// not resume asynchronous replication, which nothing would ever stop.
func TestBackendPromotedDuringItsComparisonIsRecovered(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		w.Config.RetryMin, w.Config.RetryMax = time.Second, 10*time.Second
		w.Config.Backends[2].Role = raidstorage.RoleAsync
		m := w.Start()
		w.Fill(m, 5)
		w.WaitState(m, "b3", raidstorage.StateFollowing)
		var once sync.Once
		w.Backend("b3").Inject(storagetest.Fault{Call: storagetest.CallNext, Kind: storagetest.Observe, Hook: func() {
			once.Do(func() { w.setRole(m, "b3", full) })
		}})
		if err := m.RecoverWith(t.Context(), "b3", raidstorage.RecoverOptions{Full: true}); err == nil {
			t.Error("the recovery as an async backend succeeded, although the backend was promoted meanwhile")
		}
		w.WaitState(m, "b3", raidstorage.StateInSync)
		w.WantInSync("b1", "b2", "b3")
		w.MustCommit(m, 1, "on three")
		w.WantEqual("b1", "b2", "b3")
	})
}

func TestDemotionThatBreaksTheQuorumIsRefused(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.WriteQuorum = 2
		m := w.Start()
		w.Fill(m, 10)
		if err := m.Demote(t.Context(), "b3"); err != nil {
			t.Fatal(err)
		}
		e := mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "Demote", m.Demote(t.Context(), "b2"))
		if e.Need != 2 {
			t.Errorf("%v", e)
		}
		if err := m.SetQuorum(t.Context(), 1, 1); err != nil {
			t.Fatal(err)
		}
		// b1 has failed unnoticed, so b2 is the last working backend.
		w.SetDown(true, "b1")
		w.Backend("b1").CutOff()
		e = mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "Demote of the last one", m.Demote(t.Context(), "b2"))
		if e.InSync != 0 {
			t.Errorf("%v", e)
		}
		w.wantRole(m, "b2", full, full)
		w.MustCommit(m, 1, "on b2")
		w.WantInSync("b2")
		w.SetDown(false, "b1")
		if err := m.Recover(t.Context(), "b1"); err != nil {
			t.Fatal(err)
		}
		if err := m.Demote(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		e = mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "Demote of the only full one", m.Demote(t.Context(), "b1"))
		if e.Need != 1 {
			t.Errorf("%v", e)
		}
		w.MustCommit(m, 1, "on b1")
		synctest.Wait()
		w.WantEqual("b1", "b2", "b3")
		mirrorfixture.WantErr[*raidstorage.InvalidError](t, "Demote of an unknown backend", m.Demote(t.Context(), "b9"))
		mirrorfixture.WantErr[*raidstorage.InvalidError](t, "Promote of an unknown backend", m.Promote(t.Context(), "b9"))
	})
}

// Replication state is discarded when the role changes, although the storage stays open. After
// another demotion, replication starts with a comparison.
func TestRoleChangeDiscardsReplicationState(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		w.Config.RetryMin, w.Config.RetryMax = time.Second, 10*time.Second
		w.Config.Backends[2].Role = raidstorage.RoleAsync
		m := w.Start()
		w.Fill(m, 5)
		w.WaitState(m, "b3", raidstorage.StateFollowing)
		w.setRole(m, "b3", full)
		w.WaitState(m, "b3", raidstorage.StateInSync)
		w.Fill(m, 5)
		if err := m.Demote(t.Context(), "b3"); err != nil {
			t.Fatal(err)
		}
		w.MustCommit(m, 1, "it follows")
		synctest.Wait()
		w.WantEqual("b1", "b2", "b3")
		for _, b := range m.Status().Backends {
			if b.Counters.Faults != 0 {
				t.Errorf("%s has %d faults: %s", b.Name, b.Counters.Faults, b.Reason)
			}
		}
	})
}

// The backend that determines the garbage must have every committed transaction. One that is
// demoted during the search may miss a commit that references garbage again (rules K1 and K2).
func TestK2BackendDemotedDuringTheSearchDoesNotDetermineGarbage(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		call    storagetest.Call
		oneStep bool
	}{{storagetest.CallStagePack, false}, {storagetest.CallRelinked, false}, {storagetest.CallFindGarbage, false}, {storagetest.CallFindGarbage, true}} {
		t.Run(fmt.Sprint(test.call, " in one step: ", test.oneStep), func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				if test.oneStep {
					w.packsInOneStep()
				}
				m := w.Start()
				through := w.tree(m)[2]
				done := false
				w.observe("b1", test.call, func() {
					if done {
						return
					}
					done = true
					if err := m.Demote(t.Context(), "b1"); err != nil {
						t.Error(err)
					}
					w.Backend("b1").Inject(hang(storagetest.CallVote)) // b1 replicates slowly
					w.MustCommit(m, 0, storagetest.Pickled("root", 1, 10))
				})
				mustPack(t, m, through)
				if !done {
					t.Fatal("the backend was not demoted during the pack")
				}
				for _, s := range w.Disks[1:] {
					mirrorfixture.WantData(t, s, 10, storagetest.Pickled("garbage", 11))
					mirrorfixture.WantData(t, s, 11, storagetest.Pickled("below garbage"))
				}
				w.WantInSync("b2", "b3")
				w.WantEqual("b2", "b3")
				w.Backend("b1").Clear()
				w.Backend("b1").Release()
			})
		})
	}
}

// A backend that is demoted just before its recovery starts becomes asynchronous. The recovery must
// not add it to the in-sync set, where it would count toward the quorum.
func TestDemotionOverridesAStartingRecovery(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		w.Config.RetryMin, w.Config.RetryMax = time.Second, 10*time.Second
		m := w.Start()
		w.Fill(m, 5)
		w.lose(m, "b3")
		var once sync.Once
		w.OnOpen(func(name string, _ *storagetest.FaultyStorage) {
			once.Do(func() {
				if err := m.Demote(t.Context(), name); err != nil {
					t.Errorf("Demote: %v", err)
				}
			})
		})
		w.SetDown(false, "b3")
		w.WaitState(m, "b3", raidstorage.StateFollowing)
		w.WantInSync("b1", "b2")
		w.wantRole(m, "b3", full, raidstorage.RoleAsync)
		w.MustCommit(m, 1, "it follows")
		synctest.Wait()
		w.WantInSync("b1", "b2")
		w.WantEqual("b1", "b2", "b3")
	})
}
