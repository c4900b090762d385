package mirrortests

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// These tests change storages while their mirror is down, and check the next start. A replica is
// never chosen over one that holds more, unless an operator forces it.

// swapInEmptyDisk gives a backend an empty disk, and returns a function that restores the old one.
func (w *world) swapInEmptyDisk(i int) (back func()) {
	old := w.Disks[i]
	w.Disks[i] = memstorage.New(mirrorfixture.Name(i))
	return func() { w.Disks[i] = old }
}

// refused expects Open to be refused, and returns the error.
func (w *world) refused(what string) *raidstorage.StartError {
	w.T.Helper()
	before := w.Record()
	m, err := raidstorage.Open(w.T.Context(), w.Config)
	if err == nil {
		m.Close()
	}
	e := mirrorfixture.WantErr[*raidstorage.StartError](w.T, what, err)
	if after := w.Record(); fmt.Sprint(after.InSync, after.Disabled) != fmt.Sprint(before.InSync, before.Disabled) {
		w.T.Errorf("%s: in sync were %v and are %v", what, before.InSync, after.InSync)
	}
	return e
}

// Without rule S8: One backend is disabled, and after a reboot the other's disk is not mounted. The
// empty directory is served as the database.
func TestStartIsRefusedWithoutTheOnlyInSyncReplica(t *testing.T) {
	t.Parallel()
	for what, replace := range map[string]func(w *world, old *memstorage.Storage) func(){
		"its disk is empty": func(w *world, _ *memstorage.Storage) func() { return w.swapInEmptyDisk(1) },
		"its disk is an old copy": func(w *world, old *memstorage.Storage) func() {
			back := w.swapInEmptyDisk(1)
			w.Disks[1] = old
			return back
		},
		"an old copy was served for a while": func(w *world, old *memstorage.Storage) func() {
			back := w.swapInEmptyDisk(1)
			w.Disks[1] = old
			w.commitStandalone(1, 3)
			return back
		},
	} {
		t.Run(what, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				m := w.Start()
				w.MustCommit(m, 1, "one")
				old := w.snapshot(1)
				if err := m.Disable(t.Context(), "b1", "maintenance"); err != nil {
					t.Fatal(err)
				}
				w.MustCommit(m, 1, "two")
				m.Close()
				back := replace(w, old)
				if e := w.refused(what); !strings.Contains(e.Error(), "b2") {
					t.Errorf("the error does not name b2: %v", e)
				}
				back()
				mirrorfixture.WantData(t, w.Start(), 1, "two")
			})
		})
	}
}

// This is the documented fallback: one replica is served alone, and then the mirror is started
// again.
//
// Without rule S9: `runzeo` served one backend for a day. The mirror starts from the older backend
// and commits on top of it.
func TestReplicaThatWasServedStandaloneIsSelected(t *testing.T) {
	t.Parallel()
	for _, n := range []int{1, 3, limits.PipelineDepth + 1, 100} {
		for what, pause := range map[string]time.Duration{"at once": 0, "later": time.Hour} {
			for _, emptied := range []bool{false, true} {
				t.Run(fmt.Sprintf("%d commits %s, the other emptied %v", n, what, emptied), func(t *testing.T) {
					scenario(t, 2, func(t *testing.T, w *world) {
						w.Config.AutoRecover = raidstorage.AutoRecoverOn
						m := w.Start()
						w.MustCommit(m, 1, "one")
						m.Close()
						time.Sleep(pause) // simulated time
						w.commitStandalone(0, n)
						if emptied {
							w.swapInEmptyDisk(1)
						}
						m = w.Start()
						mirrorfixture.WantData(t, m, 1, fmt.Sprint("alone ", n-1))
						w.WaitState(m, "b2", raidstorage.StateInSync)
						w.MustCommit(m, 1, "together")
						w.WantEqual("b1", "b2")
					})
				})
			}
		}
	}
}

// Without rule S10: The longer log wins, and transactions acknowledged on the other backend are
// lost.
func TestDivergedReplicasNeedAnOperator(t *testing.T) {
	t.Parallel()
	for what, disabled := range map[string]bool{"both in sync": false, "one disabled": true} {
		t.Run(what, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.Config.AutoRecover = raidstorage.AutoRecoverOn
				m := w.Start()
				w.MustCommit(m, 1, "one")
				if disabled {
					if err := m.Disable(t.Context(), "b1", "maintenance"); err != nil {
						t.Fatal(err)
					}
					w.MustCommit(m, 1, "by the mirror")
				}
				m.Close()
				time.Sleep(time.Minute) // simulated time
				w.commitStandalone(0, 2)
				time.Sleep(time.Minute) // simulated time
				if !disabled {
					w.commitStandalone(1, 3)
				}
				e := w.refused(what)
				for _, want := range []string{"b1 holds 3 transactions, the last from 2000-01-01 00:01:00.000000014 UTC", "2 of them, starting", "-force b1 or -force b2", "saved in a file"} {
					if !strings.Contains(e.Error(), want) {
						t.Errorf("the error does not contain %q: %v", want, e)
					}
				}
				own := map[string][]string{
					"b1": {"recorded as in sync; ", "2 of them, starting 2000-01-01 00:01:00 UTC"},
					"b2": {"recorded as in sync; ", "3 of them, starting 2000-01-01 00:02:00 UTC"},
				}
				if disabled {
					own["b1"][0], own["b2"][1] = "not in sync; ", "1 of them, starting 2000-01-01 00:00:00."
				}
				for name, facts := range own {
					if got := e.Backends[name]; !strings.HasPrefix(got, facts[0]) || !strings.Contains(got, facts[1]) {
						t.Errorf("backend %s is described as %q, want %q", name, got, facts)
					}
				}
				w.Config.Force = []string{"b1"}
				m = w.Start()
				mirrorfixture.WantData(t, m, 1, "alone 1")
				if disabled {
					w.WaitState(m, "b2", raidstorage.StateInSync)
				}
				w.WaitState(m, "b2", raidstorage.StateInSync)
				w.WantEqual("b1", "b2")
				w.Config.Force = nil
				m.Close()
				mirrorfixture.WantData(t, w.Start(), 1, "alone 1")
			})
		})
	}
}

// Without rule S11: A disabled backend was served alone while the mirror was down. Its recovery
// truncates those transactions.
func TestDisabledReplicaWithMoreTransactionsIsNotHidden(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "one")
		if err := m.Disable(t.Context(), "b1", "maintenance"); err != nil {
			t.Fatal(err)
		}
		m.Close()
		w.commitStandalone(0, 2) // immediately, within the reserved tids
		e := w.refused("a disabled copy was served")
		for _, b := range []string{"b1", "b2", "b3"} {
			if e.Backends[b] == "" {
				t.Errorf("the error does not name %s: %v", b, e)
			}
		}
		w.Config.Force = []string{"b2"}
		w.Start().Close()
		w.Config.Force = nil
		m = w.Start() // the operator's decision is remembered
		mirrorfixture.WantData(t, m, 1, "one")
		if got, _ := mirrorfixture.State(m, "b1"); got != raidstorage.StateDisabled {
			t.Errorf("b1 is %v", got)
		}
	})
}

// A replica that was packed while it was served alone is not considered incomplete.
func TestExternallyPackedReplicaIsInSyncAtStartup(t *testing.T) {
	t.Parallel()
	for what, last := range map[string]func(w *world, m *raidstorage.Mirror) raidstorage.TID{
		"the last transaction is current": func(w *world, m *raidstorage.Mirror) raidstorage.TID {
			return w.MustCommit(m, 0, storagetest.Pickled("root again"))
		},
		"the last transaction is garbage": func(w *world, m *raidstorage.Mirror) raidstorage.TID {
			return w.MustCommit(m, 77, storagetest.Pickled("nobody refers to it"))
		},
	} {
		for _, later := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, commits afterwards %v", what, later), func(t *testing.T) {
				scenario(t, 2, func(t *testing.T, w *world) {
					m := w.Start()
					w.MustCommit(m, 0, storagetest.Pickled("root"))
					end := last(w, m)
					if err := m.Disable(t.Context(), "b1", "maintenance"); err != nil {
						t.Fatal(err)
					}
					m.Close()
					s := w.Disks[1].Another("alone")
					if err := s.Pack(t.Context(), raidstorage.PackOptions{Through: end, GC: true}); err != nil {
						t.Fatal(err)
					}
					if later {
						time.Sleep(time.Minute) // simulated time
						w.MustCommit(s, 0, storagetest.Pickled("root, alone"))
					}
					m = w.Start()
					w.MustCommit(m, 0, storagetest.Pickled("together"))
				})
			})
		}
	}
}

// A record from an earlier version has no fingerprints, so the first start adds them.
func TestOldMembershipRecordGetsFingerprints(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "one")
		m.Close()
		old := w.Record()
		old.Epoch++
		old.First, old.Last, old.Left, old.Forced = nil, nil, nil, nil
		if err := w.Register.Stored.CompareAndSet(context.Background(), old); err != nil {
			t.Fatal(err)
		}
		w.Start().Close()
		if r := w.Record(); r.First == nil || r.Last == nil {
			t.Fatalf("first %v, last %v", r.First, r.Last)
		}
		w.swapInEmptyDisk(0)
		w.swapInEmptyDisk(1)
		w.refused("both are empty")
	})
}

// A backend that returns while the mirror runs may have a different disk.
func TestOnlyBackendIsNotServedIfItReturnsEmpty(t *testing.T) {
	scenario(t, 1, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		m := w.Start()
		w.MustCommit(m, 1, "one")
		back := w.swapInEmptyDisk(0)
		w.commitStandalone(0, 5) // a different database with a later last tid
		w.Backend("b1").CutOff()
		time.Sleep(time.Minute) // simulated time
		if _, err := mirrorfixture.Commit(m, 2, "on the wrong disk"); err == nil {
			t.Error("the mirror committed to a backend that holds another database")
		}
		back()
		w.Backend("b1").CutOff()
		w.WaitState(m, "b1", raidstorage.StateInSync)
		mirrorfixture.WantData(t, m, 1, "one")
	})
}

// Recover verifies that a backend listed as in sync really is.
func TestRecoverOfABackendThatLostItsDiskFillsIt(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "one")
		last := w.MustCommit(m, 1, "two")
		if err := w.Disks[1].Another("a disk that forgets").TruncateAfter(t.Context(), 0, last); err != nil {
			t.Fatal(err)
		}
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		w.WantInSync("b1", "b2")
		w.WantEqual("b1", "b2")
	})
}

// At boot, other machines may come up later. Startup waits for a backend that it needs.
func TestStartWaitsForTheBackendsThatItNeeds(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "one")
		m.Close()
		w.SetDown(true, "b1", "b2")
		time.AfterFunc(20*time.Second, func() { w.SetDown(false, "b2") })
		begun := time.Now()
		mirrorfixture.WantData(t, w.Start(), 1, "one")
		if took := time.Since(begun); took > 21*time.Second { // simulated time
			t.Errorf("the start took %v, although the required backend returned after 20s", took)
		}
	})
}

// A replica that was served and packed alone may have no transaction left in common with the
// others. They are still recovered from it, because they hold nothing of their own.
func TestBackendsAreRecoveredFromAnExternallyPackedReplica(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		m := w.Start()
		for i := range 5 {
			w.MustCommit(m, 0, storagetest.Pickled(fmt.Sprint("root ", i)))
		}
		m.Close()
		time.Sleep(time.Minute) // simulated time
		s := w.Disks[0].Another("alone")
		through := w.MustCommit(s, 0, storagetest.Pickled("root, alone"))
		if err := s.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute) // simulated time
		w.MustCommit(s, 0, storagetest.Pickled("root, later"))
		m = w.Start()
		mirrorfixture.WantData(t, m, 0, storagetest.Pickled("root, later"))
		w.WaitState(m, "b2", raidstorage.StateInSync)
		w.WantEqual("b1", "b2")
	})
}

// A replica that was renamed holds transactions that the log to be served lacks.
func TestRenamedReplicaWithMoreTransactionsIsNotHidden(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "one")
		m.Close()
		time.Sleep(time.Minute) // simulated time
		w.commitStandalone(2, 3)
		w.Config.Backends[2].Name = "renamed"
		w.refused("b3 has another name")
	})
}

// While a backend was down, all its objects were changed and the old revisions were packed away. It
// is still a replica of the same database, and nothing that it holds is missing from the others.
func TestBackendWhoseContentWasPackedAwayIsRecovered(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 0, storagetest.Pickled("root"))
		if err := m.Disable(t.Context(), "b2", "a new disk"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute) // simulated time
		last := w.MustCommit(m, 0, storagetest.Pickled("root again"))
		mustPack(t, m, last)
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		w.WantEqual("b1", "b2")
	})
}

// An older state that was packed externally is not up to date, although a pack could have removed
// the fingerprinted transaction.
func TestOutdatedPackedReplicaIsNotInSync(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 0, storagetest.Pickled("root"))
		old := w.snapshot(0)
		w.MustCommit(m, 0, storagetest.Pickled("root again"))
		m.Close()
		w.SetDown(true, "b2")
		w.Disks[0] = old
		time.Sleep(time.Minute) // simulated time
		s := old.Another("alone")
		through := w.MustCommit(s, 7, storagetest.Pickled("another object"))
		w.MustCommit(s, 7, storagetest.Pickled("that object again"))
		if err := s.Pack(t.Context(), raidstorage.PackOptions{Through: through}); err != nil {
			t.Fatal(err)
		}
		w.refused("b1 is an older state")
	})
}

// Other programs wrote to both replicas, and the one with the later tail was packed. It cannot
// prove that it includes the other's transactions.
func TestPackDoesNotHideDivergence(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 0, storagetest.Pickled("root"))
		m.Close()
		time.Sleep(time.Minute) // simulated time
		w.MustCommit(w.Disks[1].Another("alone"), 0, storagetest.Pickled("root of b2"))
		time.Sleep(time.Minute) // simulated time
		s := w.Disks[0].Another("alone")
		through := w.MustCommit(s, 0, storagetest.Pickled("root of b1"))
		if err := s.Pack(t.Context(), raidstorage.PackOptions{Through: through}); err != nil {
			t.Fatal(err)
		}
		w.refused("both were written by others")
	})
}

// An operator tries out a mirror, and then configures the real database file.
func TestDatabaseIsNotExcludedInFavorOfAnEmptyOne(t *testing.T) {
	t.Parallel()
	for _, commits := range []int{0, 1, 2} {
		t.Run(fmt.Sprint(commits, " commits before"), func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				site := w.Disks[2].Another("site")
				for i := range 5 {
					w.MustCommit(site, 1, fmt.Sprint("site ", i))
				}
				w.Config.Backends = w.Config.Backends[:2]
				for i := range w.Config.Backends {
					w.Config.Backends[i].Identity = mirrorfixture.Name(i)
				}
				m := w.Start()
				for i := range commits {
					w.MustCommit(m, 1, fmt.Sprint("tried ", i))
				}
				m.Close()
				w.Config.Backends[0].Open, w.Config.Backends[0].Identity = w.Opener(2), "site"
				if commits > 1 { // more than a first client's root object, so the mirror is in use
					mirrorfixture.WantData(t, w.Start(), 1, "tried 1")
					return
				}
				if e := w.refused("another database was named"); !strings.Contains(e.Hint, "-force b1") {
					t.Errorf("the hint does not suggest -force b1: %v", e)
				}
				w.Config.Force = []string{"b1"}
				mirrorfixture.WantData(t, w.Start(), 1, "site 4")
			})
		})
	}
}

// A foreign database that was already reported while the mirror ran does not prevent a start.
func TestAlreadyReportedForeignDatabaseDoesNotPreventStartup(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		foreign := w.Disks[2].Another("foreign")
		for i := range 5 {
			w.MustCommit(foreign, 1, fmt.Sprint("foreign ", i))
		}
		all := w.Config.Backends
		w.Config.Backends = all[:2:2]
		m := w.Start()
		w.MustCommit(m, 1, "ours")
		if err := m.Add(t.Context(), all[2]); err != nil {
			t.Fatal(err)
		}
		mirrorfixture.WantErr[*raidstorage.DivergedError](t, "Recover", m.Recover(t.Context(), all[2].Name))
		m.Close()
		w.Config.Backends = all
		mirrorfixture.WantData(t, w.Start(), 1, "ours")
	})
}
