package mirrortests

import (
	"fmt"
	"log/slog"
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

// Force makes a backup that was restored on one backend authoritative, even though the start would
// not be refused. The other backends are rolled back to it. If the flag stays in a unit file, it
// has no further effect.
func TestForceMakesARestoredBackupAuthoritative(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		m := w.Start()
		w.MustCommit(m, 0, "root")
		w.MustCommit(m, 1, "good")
		backup := w.snapshot(0)
		w.MustCommit(m, 1, "bad")
		m.Close()
		given := w.Log("b2")
		w.Disks[0] = backup
		w.Config.Force = []string{"b1"}
		m = w.Start()
		mirrorfixture.WantData(t, m, 1, "good")
		if last := m.Status().LastTID; last <= given[len(given)-1].TID {
			t.Errorf("the mirror ends at %v: clients that know more are locked out", last)
		}
		w.WaitState(m, "b2", raidstorage.StateInSync)
		w.WantEqual("b1", "b2")
		w.SetDown(true, "b1")
		w.Backend("b1").CutOff()
		w.MustCommit(m, 1, "later")
		m.Close()
		w.SetDown(false, "b1")
		mirrorfixture.WantData(t, w.Start(), 1, "later")
	})
}

// Force is meant for a start that would otherwise be refused. If it stays in the configuration, it
// must not bring back a backend that has since fallen behind.
func TestForceThatIsNotNeededChangesNothing(t *testing.T) {
	t.Parallel()
	for what, force := range map[string][]string{"one": {"b1"}, "the same one twice": {"b1", "b1"}} {
		t.Run("Force names "+what, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				m := w.Start()
				w.MustCommit(m, 1, "one")
				m.Close()
				w.Config.Force = force
				m = w.Start()
				w.WantInSync("b1", "b2")
				w.SetDown(true, "b1")
				w.Backend("b1").CutOff()
				w.MustCommit(m, 1, "acknowledged by b2")
				w.WantInSync("b2")
				m.Close()
				w.SetDown(false, "b1")
				m = w.Start()
				w.WantInSync("b2")
				mirrorfixture.WantData(t, m, 1, "acknowledged by b2")
			})
		})
	}
}

// An operator forces another backend by hand in between. The Force in the unit file still counts as
// applied.
func TestForceAppliesOnceDespiteAnotherForcedStart(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "one")
		m.Close()
		w.Config.Force = []string{"b1"}
		w.Start().Close()
		w.Config.Force = []string{"b2"}
		m = w.Start()
		w.SetDown(true, "b1")
		w.Backend("b1").CutOff()
		w.MustCommit(m, 1, "acknowledged by b2")
		m.Close()
		w.SetDown(false, "b1")
		w.Config.Force = []string{"b1"}
		mirrorfixture.WantData(t, w.Start(), 1, "acknowledged by b2")
	})
}

// Leadership moves between hosts, and only one has Force in its unit file. Starts of the others do
// not rearm it, even if backends are renamed. Only an operator can.
func TestForceAppliesOnceAcrossLeaderChanges(t *testing.T) {
	t.Parallel()
	for what, b1 := range map[string]string{"same names": "b1", "a member is renamed": "z1"} {
		t.Run(what, func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				w.Config.WriteQuorum, w.Config.StartQuorum, w.Config.AutoRecover = 1, 1, raidstorage.AutoRecoverOn
				for i := range w.Config.Backends {
					w.Config.Backends[i].Identity = "disk " + mirrorfixture.Name(i)
				}
				term := uint64(0)
				next := func(force ...string) {
					term++
					w.Config.Membership = mirrorfixture.TermStore{Register: w.Register, Number: term, Out: func() bool { return false }}
					w.Config.Force = force
				}
				next("b1", "b2")
				m := w.Start()
				w.MustCommit(m, 1, "one")
				w.WaitState(m, "b3", raidstorage.StateInSync)
				m.Close()
				next()
				m = w.Start()
				w.SetDown(true, "b1", "b2")
				w.Backend("b1").CutOff()
				w.Backend("b2").CutOff()
				w.MustCommit(m, 1, "acknowledged by b3")
				m.Close()
				w.SetDown(false, "b1", "b2")
				w.SetDown(true, "b3")
				w.Config.Backends[0].Name = b1
				next("b2", b1)
				_, err := raidstorage.Open(t.Context(), w.Config)
				refused := mirrorfixture.WantErr[*raidstorage.StartError](t, "a start with the same Force", err)
				if want := "start once without it"; !strings.Contains(refused.Hint, want) {
					t.Errorf("the hint does not contain %q: %s", want, refused.Hint)
				}
				w.Config.ForceAgain = true
				mirrorfixture.WantData(t, w.Start(), 1, "one")
			})
		})
	}
}

// Force discards what the other backends hold at that moment, not what they receive later.
func TestForceDoesNotDiscardLaterTransactions(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		m := w.Start()
		w.MustCommit(m, 1, "one")
		m.Close()
		w.SetDown(true, "b1")
		w.Config.Force = []string{"b2"}
		w.Start().Close()
		w.Config.Force = nil
		w.SetDown(false, "b1")
		time.Sleep(time.Minute) // simulated time
		w.commitStandalone(0, 3)
		w.refused("b1 was written after it had been given up")
		if n := len(w.Log("b1")); n != 4 {
			t.Errorf("b1 holds %d transactions", n)
		}
	})
}

// The refusal recommends Force, so Force may trust fewer backends than StartQuorum, and the
// resulting mirror can be restarted (rule S2).
func TestForcedStartServesFewerThanTheQuorum(t *testing.T) {
	t.Parallel()
	for what, force := range map[string][]string{"one": {"b1"}, "the same one twice": {"b1", "b1"}} {
		t.Run("Force names "+what, func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				m := w.Start()
				w.MustCommit(m, 1, "one")
				m.Close()
				w.SetDown(true, "b2", "b3")
				_, err := raidstorage.Open(t.Context(), w.Config)
				mirrorfixture.WantErr[*raidstorage.StartError](t, "start without Force", err)
				w.Config.Force = force
				m = w.Start()
				if got := w.Record().InSync; !slices.Equal(got, []string{"b1"}) {
					t.Errorf("in sync are %v, want b1 alone and once", got)
				}
				mirrorfixture.WantData(t, m, 1, "one")
				_, err = mirrorfixture.Commit(m, 1, "two")
				mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "commit with one copy of two", err)
				m.Close()
				w.SetDown(false, "b2", "b3")
				w.Config.Force = nil
				m = w.Start()
				for _, b := range []string{"b2", "b3"} {
					if err := m.Recover(t.Context(), b); err != nil {
						t.Errorf("Recover %s: %v", b, err)
					}
				}
				w.MustCommit(m, 1, "two")
				w.WantEqual("b1", "b2", "b3")
			})
		})
	}
}

// A forced start that fails must not discard what the other backends hold.
func TestFailedForcedStartKeepsTheMembershipRecord(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "one")
		w.Backend("b1").CutOff()
		w.MustCommit(m, 1, "two")
		m.Close()
		w.SetDown(true, "b1", "b2")
		w.Config.Force = []string{"b1"}
		_, err := raidstorage.Open(t.Context(), w.Config)
		mirrorfixture.WantErr[*raidstorage.StartError](t, "start with both away", err)
		w.WantInSync("b2")
		w.SetDown(false, "b1", "b2")
		w.Config.Force = nil
		mirrorfixture.WantData(t, w.Start(), 1, "two")
	})
}

func TestForceEnablesADisabledBackend(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "one")
		if err := m.Disable(t.Context(), "b2", "maintenance"); err != nil {
			t.Fatal(err)
		}
		m.Close()
		w.SetDown(true, "b1")
		w.Config.Force = []string{"b2"}
		m = w.Start()
		synctest.Wait()
		if got, reason := mirrorfixture.State(m, "b2"); got != raidstorage.StateInSync {
			t.Errorf("b2, which is forced, is %v (%s)", got, reason)
		}
		if record := w.Record(); len(record.Disabled) > 0 {
			t.Errorf("the record calls %v disabled and %v in sync", record.Disabled, record.InSync)
		}
		mirrorfixture.WantData(t, m, 1, "one")
		w.MustCommit(m, 1, "two")
	})
}

// Force discards transactions of one particular storage, not those of another storage that later
// gets its name.
func TestForceDiscardsNothingFromAReplacedStorage(t *testing.T) {
	t.Parallel()
	for _, running := range []bool{false, true} {
		t.Run(fmt.Sprint("exchanged while it runs=", running), func(t *testing.T) {
			t.Parallel()
			scenarioIn(t, 2, func(t *testing.T, w *world) {
				other := memstorage.New("other")
				for i := range 5 {
					w.MustCommit(other.Another("its owner"), 1, fmt.Sprint("precious ", i))
				}
				w.Config.Backends[0].Identity, w.Config.Backends[1].Identity = "one", "two"
				m := w.Start()
				w.tree(m)
				m.Close()
				time.Sleep(time.Hour) // simulated time
				w.SetDown(true, "b2")
				w.Config.Force = []string{"b1"}
				m = w.Start()
				w.MustCommit(m, 1, "goes on")
				if !running {
					m.Close()
				}
				w.SetDown(false, "b2")
				w.Disks[1] = other
				w.Config.Force, w.Config.Backends[1].Identity = nil, "three"
				var err error
				if running {
					err = m.Replace(t.Context(), "b2", w.Config.Backends[1])
				} else {
					m = w.Start()
				}
				if err == nil {
					err = m.Recover(t.Context(), "b2")
				}
				mirrorfixture.WantErr[*raidstorage.DivergedError](t, "the recovery", err)
				if n := len(w.Log("b2")); n != 5 {
					t.Errorf("%d transactions are left of another database", n)
				}
			})
		})
	}
}

// Discarded transactions are saved first, however long that takes.
func TestSlowTruncationOfDiscardedTransactionsCompletes(t *testing.T) {
	t.Parallel()
	scenarioIn(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.tree(m)
		m.Close()
		time.Sleep(time.Minute) // simulated time
		w.commitStandalone(1, 3)
		w.OnOpen(func(name string, s *storagetest.FaultyStorage) {
			if name == "b2" {
				s.Inject(storagetest.Fault{Call: storagetest.CallTruncate, Kind: storagetest.Observe, Delay: 20 * time.Minute})
			}
		})
		w.Config.Force = []string{"b1"}
		m = w.Start()
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Error(err)
		}
		w.WantEqual("b1", "b2")
	})
}

// A forced start with too few replicas to commit cannot advance the log past the discarded tids.
// The next start does.
func TestClientsAreAcceptedAfterTheStartThatFollowsAForcedOne(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		w.Config.WriteQuorum, w.Config.StartQuorum = 2, 1
		m := w.Start()
		w.MustCommit(m, 0, "root")
		w.MustCommit(m, 1, "good")
		backup := w.snapshot(0)
		w.MustCommit(m, 1, "bad")
		m.Close()
		given := w.Log("b2")
		w.Disks[0] = backup
		w.SetDown(true, "b2", "b3")
		w.Config.Force = []string{"b1"}
		m = w.Start()
		<-time.After(time.Minute)
		m.Close()
		w.Config.Force = nil
		w.SetDown(false, "b2", "b3")
		m = w.Start()
		<-time.After(time.Hour)
		w.WantInSync("b1", "b2", "b3")
		if last := m.Status().LastTID; last <= given[len(given)-1].TID {
			t.Errorf("an hour later the mirror ends at %v, before %v: clients that know more are locked out", last, given[len(given)-1].TID)
		}
	})
}

// A ZEO client refuses a server whose last tid is before its own.
func TestClientsAreAcceptedAfterATotalLoss(t *testing.T) {
	t.Parallel()
	for _, interrupted := range []bool{false, true} {
		scenarioIn(t, 2, func(t *testing.T, w *world) {
			w.Config.AutoRecover, w.Config.WriteQuorum, w.Config.StartQuorum = raidstorage.AutoRecoverOn, 2, 1
			m := w.Start()
			w.MustCommit(m, 0, "root")
			backup := w.snapshot(0)
			m.Close()
			m = w.Start() // its tids are ahead of the clock
			seen := w.MustCommit(m, 0, "lost")
			held, err := m.NewOIDs(t.Context(), 100)
			if err != nil {
				t.Fatal(err)
			}
			m.Close()

			var log strings.Builder
			w.Config.Logger = slog.New(slog.NewTextHandler(&log, nil))
			w.Disks[0], w.Disks[1] = backup, memstorage.New("b2")
			w.Config.Membership, w.Config.Force = &raidstorage.MemoryRegister{}, []string{"b1"}
			if interrupted { // before a write quorum is in sync
				w.SetDown(true, "b2")
				w.Start().Close()
				w.SetDown(false, "b2")
				w.Config.Force = nil
			}
			m = w.Start()
			<-time.After(5 * time.Second)
			last := m.Status().LastTID
			if last <= seen {
				t.Errorf("the mirror ends at %v, so a client that has seen %v is locked out", last, seen)
			}
			mirrorfixture.WantData(t, m, 0, "root")
			if oids, err := m.NewOIDs(t.Context(), 1); err != nil || oids[0] <= held[99] {
				t.Errorf("new oids %v (%v), but a client holds those up to %v", oids, err, held[99])
			}
			m.Close()
			if !strings.Contains(log.String(), `msg="forced start"`) { // an operator waits for it to start the other hosts
				t.Errorf("the forced start was not logged:\n%s", &log)
			}
			if again := w.Start().Status().LastTID; again != last {
				t.Errorf("the next start committed %v", again)
			}
		})
	}
}
