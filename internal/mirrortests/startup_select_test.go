package mirrortests

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/limits"
	"github.com/zeoraid/raidstorage/internal/mirrortest"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// What may happen to storages while their mirror is down, and what its next start makes of
// it: no copy is chosen over one that holds more, unless a person says so.

// empties gives a backend a new disk, and returns a function that brings the old one back.
func (w *world) empties(i int) (back func()) {
	old := w.Disks[i]
	w.Disks[i] = memstorage.New(mirrortest.Name(i))
	return func() { w.Disks[i] = old }
}

// snapshot copies a backend's disk as it is now.
func (w *world) snapshot(i int) *memstorage.Storage {
	w.T.Helper()
	s := memstorage.New(mirrortest.Name(i))
	copyLog(w.T, w.Disks[i].Another("source"), s.Another("snapshot"))
	return s
}

// alone has somebody serve one copy without the mirror, and commit n times.
func (w *world) alone(i, n int) {
	w.T.Helper()
	s := w.Disks[i].Another("alone")
	defer s.Close()
	for k := range n {
		w.MustCommit(s, 1, fmt.Sprint("alone ", k))
	}
}

// refused opens the mirror, which must refuse, and returns what it says.
func (w *world) refused(what string) *raidstorage.StartError {
	w.T.Helper()
	before := w.Record()
	m, err := raidstorage.Open(w.T.Context(), w.Config)
	if err == nil {
		m.Close()
	}
	e := mirrortest.WantErr[*raidstorage.StartError](w.T, what, err)
	if after := w.Record(); fmt.Sprint(after.InSync, after.Disabled) != fmt.Sprint(before.InSync, before.Disabled) {
		w.T.Errorf("%s: in sync were %v and are %v", what, before.InSync, after.InSync)
	}
	return e
}

func TestOnlyWholeCopyIsMissing(t *testing.T) {
	t.Parallel()
	for what, replace := range map[string]func(w *world, old *memstorage.Storage) func(){
		"its disk is empty": func(w *world, _ *memstorage.Storage) func() { return w.empties(1) },
		"its disk is an old copy": func(w *world, old *memstorage.Storage) func() {
			back := w.empties(1)
			w.Disks[1] = old
			return back
		},
		"an old copy was served for a while": func(w *world, old *memstorage.Storage) func() {
			back := w.empties(1)
			w.Disks[1] = old
			w.alone(1, 3)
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
					t.Errorf("it does not name b2: %v", e)
				}
				back()
				mirrortest.WantData(t, w.Start(), 1, "two")
			})
		})
	}
}

// The way back that is promised: one copy is served alone, then the mirror again.
func TestCopyThatWasServedAloneIsTaken(t *testing.T) {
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
						time.Sleep(pause) // simulated
						w.alone(0, n)
						if emptied {
							w.empties(1)
						}
						m = w.Start()
						mirrortest.WantData(t, m, 1, fmt.Sprint("alone ", n-1))
						w.WaitState(m, "b2", raidstorage.StateInSync)
						w.MustCommit(m, 1, "together")
						w.WantEqual("b1", "b2")
					})
				})
			}
		}
	}
}

func TestCopiesThatPartAreAPersonsChoice(t *testing.T) {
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
				time.Sleep(time.Minute) // simulated
				w.alone(0, 2)
				time.Sleep(time.Minute) // simulated
				if !disabled {
					w.alone(1, 3)
				}
				e := w.refused(what)
				for _, want := range []string{"b1 holds 3 transactions, the last from 2000-01-01 00:01:00 UTC", "2 of them, starting", "-force b1 or -force b2", "saved in a file"} {
					if !strings.Contains(e.Error(), want) {
						t.Errorf("it does not say %q: %v", want, e)
					}
				}
				w.Config.Force = []string{"b1"}
				m = w.Start()
				mirrortest.WantData(t, m, 1, "alone 1")
				if disabled { // that is another matter, and b2 was in sync
					w.WaitState(m, "b2", raidstorage.StateInSync)
				}
				w.WaitState(m, "b2", raidstorage.StateInSync)
				w.WantEqual("b1", "b2")
				w.Config.Force = nil
				m.Close()
				mirrortest.WantData(t, w.Start(), 1, "alone 1")
			})
		})
	}
}

// A disabled copy that holds everything and more must not be hidden by one that ends before.
func TestDisabledCopyThatHoldsMoreIsNotHidden(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "one")
		if err := m.Disable(t.Context(), "b1", "maintenance"); err != nil {
			t.Fatal(err)
		}
		m.Close()
		w.alone(0, 2) // at once: reserved tids cover it
		e := w.refused("a disabled copy was served")
		for _, b := range []string{"b1", "b2", "b3"} {
			if e.Backends[b] == "" {
				t.Errorf("it does not name %s: %v", b, e)
			}
		}
		w.Config.Force = []string{"b2"}
		w.Start().Close()
		w.Config.Force = nil
		m = w.Start() // the person has decided: it is not asked again
		mirrortest.WantData(t, m, 1, "one")
		if got, _ := mirrortest.State(m, "b1"); got != raidstorage.StateDisabled {
			t.Errorf("b1 is %v", got)
		}
	})
}

// What a pack does to a copy that is served alone is no sign that it is not whole.
func TestCopyThatWasPackedAloneIsWhole(t *testing.T) {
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
						time.Sleep(time.Minute) // simulated
						w.MustCommit(s, 0, storagetest.Pickled("root, alone"))
					}
					m = w.Start()
					w.MustCommit(m, 0, storagetest.Pickled("together"))
				})
			})
		}
	}
}

// A record of an earlier version has no landmarks: the first start adds them.
func TestRecordOfAnEarlierVersionGetsLandmarks(t *testing.T) {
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
		w.empties(0)
		w.empties(1)
		w.refused("both are empty")
	})
}

// A backend that comes back while the mirror runs may be another one.
func TestOnlyBackendThatComesBackEmptyIsNotServed(t *testing.T) {
	scenario(t, 1, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		m := w.Start()
		w.MustCommit(m, 1, "one")
		back := w.empties(0)
		w.alone(0, 5) // it ends later, and is another database
		w.Backend("b1").CutOff()
		time.Sleep(time.Minute) // simulated
		if _, err := mirrortest.Commit(m, 2, "on the wrong disk"); err == nil {
			t.Error("it was committed to another database")
		}
		back()
		w.Backend("b1").CutOff()
		w.WaitState(m, "b1", raidstorage.StateInSync)
		mirrortest.WantData(t, m, 1, "one")
	})
}

// Recover of a backend that is in sync looks whether it is.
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

// At boot other machines may be up later: the start waits for one that it needs.
func TestStartWaitsForTheBackendsThatItNeeds(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "one")
		m.Close()
		w.SetDown(true, "b1", "b2")
		time.AfterFunc(20*time.Second, func() { w.SetDown(false, "b2") })
		begun := time.Now()
		mirrortest.WantData(t, w.Start(), 1, "one")
		if took := time.Since(begun); took > 21*time.Second { // simulated
			t.Errorf("it took %v", took)
		}
	})
}

// A copy that was served and packed alone has perhaps nothing left in common with the others:
// they are recovered from it all the same, as they hold nothing of their own.
func TestOthersAreRecoveredFromACopyThatWasPackedAlone(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		m := w.Start()
		for i := range 5 {
			w.MustCommit(m, 0, storagetest.Pickled(fmt.Sprint("root ", i)))
		}
		m.Close()
		time.Sleep(time.Minute) // simulated
		s := w.Disks[0].Another("alone")
		through := w.MustCommit(s, 0, storagetest.Pickled("root, alone"))
		if err := s.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute) // simulated
		w.MustCommit(s, 0, storagetest.Pickled("root, later"))
		m = w.Start()
		mirrortest.WantData(t, m, 0, storagetest.Pickled("root, later"))
		w.WaitState(m, "b2", raidstorage.StateInSync)
		w.WantEqual("b1", "b2")
	})
}

// A copy that was taken for another name holds what the log that is served lacks.
func TestRenamedCopyThatHoldsMoreIsNotHidden(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "one")
		m.Close()
		time.Sleep(time.Minute) // simulated
		w.alone(2, 3)
		w.Config.Backends[2].Name = "renamed"
		w.refused("b3 has another name")
	})
}

// A member that was away while all of its objects changed, and a pack went over that, is the
// same copy: nothing that it holds is missed.
func TestMemberWhoseContentWasPackedAwayIsRecovered(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 0, storagetest.Pickled("root"))
		if err := m.Disable(t.Context(), "b2", "a new disk"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute) // simulated
		last := w.MustCommit(m, 0, storagetest.Pickled("root again"))
		mustPack(t, m, last)
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		w.WantEqual("b1", "b2")
	})
}

// An older state that somebody has packed is no whole copy, though the pack may have dropped
// the transaction that it is known by.
func TestOlderStateThatWasPackedIsNotWhole(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 0, storagetest.Pickled("root"))
		old := w.snapshot(0)
		w.MustCommit(m, 0, storagetest.Pickled("root again"))
		m.Close()
		w.SetDown(true, "b2")
		w.Disks[0] = old
		time.Sleep(time.Minute) // simulated
		s := old.Another("alone")
		through := w.MustCommit(s, 7, storagetest.Pickled("another object"))
		w.MustCommit(s, 7, storagetest.Pickled("that object again"))
		if err := s.Pack(t.Context(), raidstorage.PackOptions{Through: through}); err != nil {
			t.Fatal(err)
		}
		w.refused("b1 is an older state")
	})
}

// Two copies were written by others, and the one that ends last was packed: it cannot show
// that it holds what the other one got.
func TestPackDoesNotHideThatCopiesPart(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 0, storagetest.Pickled("root"))
		m.Close()
		time.Sleep(time.Minute) // simulated
		w.MustCommit(w.Disks[1].Another("alone"), 0, storagetest.Pickled("root of b2"))
		time.Sleep(time.Minute) // simulated
		s := w.Disks[0].Another("alone")
		through := w.MustCommit(s, 0, storagetest.Pickled("root of b1"))
		if err := s.Pack(t.Context(), raidstorage.PackOptions{Through: through}); err != nil {
			t.Fatal(err)
		}
		w.refused("both were written by others")
	})
}

// Somebody tries a mirror out, and then names the file that it is for.
func TestADatabaseIsNotLeftOutForAnEmptyOne(t *testing.T) {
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
					w.Config.Backends[i].Identity = mirrortest.Name(i)
				}
				m := w.Start()
				for i := range commits {
					w.MustCommit(m, 1, fmt.Sprint("tried ", i))
				}
				m.Close()
				w.Config.Backends[0].Open, w.Config.Backends[0].Identity = w.Opener(2), "site"
				if commits > 1 { // more than the root object of a first client: it is in use
					mirrortest.WantData(t, w.Start(), 1, "tried 1")
					return
				}
				if e := w.refused("another database was named"); !strings.Contains(e.Hint, "-force b1") {
					t.Errorf("it is said: %v", e)
				}
				w.Config.Force = []string{"b1"}
				mirrortest.WantData(t, w.Start(), 1, "site 4")
			})
		})
	}
}

// Nor is a start refused for a foreign database of which somebody was told while the mirror ran.
func TestAForeignDatabaseThatWasToldOfRefusesNoStart(t *testing.T) {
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
		mirrortest.WantErr[*raidstorage.DivergedError](t, "Recover", m.Recover(t.Context(), all[2].Name))
		m.Close()
		w.Config.Backends = all
		mirrortest.WantData(t, w.Start(), 1, "ours")
	})
}
