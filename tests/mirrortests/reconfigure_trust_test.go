package mirrortests

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestAReplacedBackendIsNotTrusted(t *testing.T) {
	for _, what := range []string{"empty", "copy", "another name"} {
		t.Run(what, func(t *testing.T) {
			changing(t, 2, 0, func(t *testing.T, w *world, m *raidstorage.Mirror) {
				old, name := w.Backend("b2"), "b2"
				store := memstorage.New("new")
				if what == "copy" {
					copyLog(t, w.Disks[1].Another("source"), store.Another("target"))
				}
				if what == "another name" {
					name = "b9"
				}
				err := m.Replace(t.Context(), "b2", raidstorage.Backend{Name: name, Open: func(context.Context) (raidstorage.Storage, error) {
					if _, err := old.LastTID(context.Background()); what != "another name" && !errors.Is(err, raidstorage.ErrClosed) {
						t.Errorf("opened before the old one was closed: %v", err)
					}
					return store.Another("new"), nil
				}})
				if err != nil {
					t.Fatal(err)
				}
				w.WantInSync("b1")
				wantBackends(t, m, "b1", name)
				w.MustCommit(m, 1, "one copy")
				if err := m.Recover(t.Context(), name); err != nil {
					t.Fatal(err)
				}
				w.WantInSync("b1", name)
				w.MustCommit(m, 1, "two copies")
				got, err := storagetest.Log(t.Context(), store.Another("log"))
				if err != nil {
					t.Fatal(err)
				}
				if diff := cmp.Diff(w.Log("b1"), got); diff != "" {
					t.Errorf("b1 and the new one differ:\n%s", diff)
				}
			})
		})
	}
}

// The update that recovered a backend was stored but not confirmed. That backend is to be removed,
// but turns out to be the only reachable one that the record lists as in sync.
func TestLastReachableInSyncBackendIsNotRemoved(t *testing.T) {
	changing(t, 2, 0, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		if err := m.Disable(t.Context(), "b2", "x"); err != nil {
			t.Fatal(err)
		}
		w.MustCommit(m, 1, "y")
		w.Register.On(func(next raidstorage.Membership) mirrorfixture.RegisterFault {
			switch next.Reason {
			case "b2 re-enabled", "copying missing data to b2":
				return mirrorfixture.RegisterWorks
			case "b2 recovered":
				w.SetDown(true, "b2") // prevent a reopen for now
				return mirrorfixture.RegisterLosesReply
			}
			return mirrorfixture.RegisterFails
		})
		if err := m.Recover(t.Context(), "b2"); err == nil {
			t.Fatal("the recovery reported success")
		}
		w.SetDown(false, "b2")
		first := true
		w.Register.On(func(raidstorage.Membership) mirrorfixture.RegisterFault {
			if !first {
				return mirrorfixture.RegisterWorks
			}
			first = false
			mirrorfixture.WantErr[*raidstorage.BusyError](t, "Recover", m.RecoverWith(t.Context(), "b2", raidstorage.RecoverOptions{NoWait: true}))
			w.Backend("b1").CutOff()
			w.SetDown(true, "b1")
			return mirrorfixture.RegisterWorks
		})
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "Remove", m.Remove(t.Context(), "b2"))
		if r := w.Record(); len(r.InSync) == 0 || !slices.Contains(r.Members, "b2") {
			t.Errorf("the record is %+v", r)
		}
		mirrorfixture.WantData(t, m, 1, "y")
	})
}

// A storage is not trusted just because it has the name of the only in-sync backend. The cases are
// swapped names, a reverted configuration, and a storage that was never a backend.
func TestStorageIsNotTrustedByItsNameAlone(t *testing.T) {
	for what, after := range map[string][]int{"exchanged": {1, 0}, "back from before": {0, 1}, "empty": {3, 1}} {
		t.Run(what, func(t *testing.T) {
			scenario(t, 4, func(t *testing.T, w *world) {
				disk := func(as string, i int) raidstorage.Backend {
					return raidstorage.Backend{Name: as, Open: w.Opener(i), Identity: "disk " + mirrorfixture.Name(i)}
				}
				w.Config.Backends = []raidstorage.Backend{disk("b1", 0), disk("b2", 1)}
				m := w.Start()
				w.Fill(m, 20)
				if what == "back from before" {
					if err := m.Replace(t.Context(), "b1", disk("b1", 2)); err != nil {
						t.Fatal(err)
					}
					if err := m.Recover(t.Context(), "b1"); err != nil {
						t.Fatal(err)
					}
				}
				if err := m.Disable(t.Context(), "b2", "x"); err != nil {
					t.Fatal(err)
				}
				w.MustCommit(m, 1, "acknowledged")
				w.Crash(m)
				good := w.Config.Backends
				if what == "back from before" {
					good = []raidstorage.Backend{disk("b1", 2), disk("b2", 1)}
				}
				w.Config.Backends = []raidstorage.Backend{disk("b1", after[0]), disk("b2", after[1])}
				m, err := raidstorage.Open(t.Context(), w.Config)
				if err == nil {
					t.Cleanup(func() { m.Close() })
				}
				e := mirrorfixture.WantErr[*raidstorage.StartError](t, "Open", err)
				if !strings.Contains(err.Error(), "recorded as in sync with storage disk") {
					t.Errorf("the error does not name the recorded storage: %v; %v", err, e)
				}
				w.Config.Backends = good
				m = w.Start()
				mirrorfixture.WantData(t, m, 1, "acknowledged")
			})
		})
	}
}

// A stale backend whose storage was swapped is compared in full.
func TestReplacedStorageOfAStaleBackendIsComparedInFull(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		for i := range w.Config.Backends {
			w.Config.Backends[i].Identity = "disk " + mirrorfixture.Name(i)
		}
		all := w.Config.Backends
		w.Config.Backends = all[:2:2]
		m := w.Start()
		w.Fill(m, 20)
		if err := m.Disable(t.Context(), "b2", "x"); err != nil {
			t.Fatal(err)
		}
		w.Crash(m)
		copyLog(t, w.Disks[0].Another("source"), w.Disks[2].Another("target"))
		w.forge(2, 3, func(txn *storagetest.LogTransaction) { txn.Description = "forged" })
		w.Config.Backends = []raidstorage.Backend{all[0], {Name: "b2", Open: all[2].Open, Identity: all[2].Identity}}
		m = w.Start()
		mirrorfixture.WantErr[*raidstorage.DivergedError](t, "Recover", m.Recover(t.Context(), "b2"))
		w.WantInSync("b1")
	})
}

// Without rule M6: an operator disables B2 to keep it through a risky change. Its disk gets another mount point, and the next
// start or takeover resyncs and packs the only copy of the old state.
func TestStartKeepsAMovedBackendDisabled(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		var log testutil.Buffer
		w.Config.Logger, w.Config.AutoRecover = slog.New(slog.NewTextHandler(&log, nil)), raidstorage.AutoRecoverOn
		w.Config.Backends[1].Identity = "/mnt/disk2"
		m := w.Start()
		w.Fill(m, 3)
		if err := m.Disable(t.Context(), "b2", "safety copy"); err != nil {
			t.Fatal(err)
		}
		kept := len(w.Log("b2"))
		w.MustCommit(m, 0x100, "risky")
		w.Config.Backends[1].Identity = "/mnt/frozen"
		for range 2 {
			w.Crash(m)
			m = w.Start()
			time.Sleep(time.Hour)
			synctest.Wait()
			if state, _ := mirrorfixture.State(m, "b2"); state != raidstorage.StateDisabled || len(w.Log("b2")) != kept {
				t.Fatalf("b2 is %v, with %d transactions instead of %d", state, len(w.Log("b2")), kept)
			}
		}
		if want := "to resync it, run: zeoraid recover b2 -wait"; !strings.Contains(log.String(), want) {
			t.Errorf("the log lacks %q:\n%s", want, log.String())
		}
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		w.WantEqual("b1", "b2")
	})
}

// A forced start permits the mirror to overwrite the other backends. That permission must end with the
// backend's membership, also if a released version has left it in the record.
func TestRemovedBackendLeavesNoPermissionToBeOverwritten(t *testing.T) {
	t.Parallel()
	for _, removal := range []string{"online", "by a restart", "by a restart of version 0.7"} {
		t.Run(removal, func(t *testing.T) {
			t.Parallel()
			scenarioIn(t, 3, func(t *testing.T, w *world) {
				w.MustCommit(w.Disks[2], 0, "another database")
				w.Config.WriteQuorum, w.Config.StartQuorum = 1, 1
				w.StartOn(2).Close()
				w.SetDown(true, "b2")
				w.Config.Force = []string{"b1"}
				m := w.Start()
				overruled := w.Record().Overruled
				if removal == "online" {
					if err := m.Remove(t.Context(), "b2"); err != nil {
						t.Fatal(err)
					}
				}
				m.Close()
				w.Config.Backends, w.Config.Force = w.All[:1:1], nil
				w.Start().Close()
				if removal == "by a restart of version 0.7" {
					record := w.Record()
					record.Epoch, record.Overruled = record.Epoch+1, overruled
					if err := w.Register.CompareAndSet(t.Context(), record); err != nil {
						t.Fatal(err)
					}
				}

				w.Config.Backends = append(w.Config.Backends, raidstorage.Backend{Name: "b2", Open: w.Opener(2)})
				mirrorfixture.WantErr[*raidstorage.DivergedError](t, "Recover", w.Start().Recover(t.Context(), "b2"))
				mirrorfixture.WantData(t, w.Disks[2], 0, "another database")
			})
		})
	}
}

// Programs replace the failed backend for which a spare has stepped in, and then wait until it is in sync.
func TestAnotherStorageEndsADemotion(t *testing.T) {
	t.Parallel()
	scenarioIn(t, 4, func(t *testing.T, w *world) {
		m := w.StartOn(3)
		err := errors.Join(
			m.Demote(t.Context(), "b3"),
			m.Disable(t.Context(), "b3", "slow"),
			m.Replace(t.Context(), "b3", raidstorage.Backend{Open: w.Opener(3)}),
			m.Recover(t.Context(), "b3"))
		if err != nil {
			t.Fatal(err)
		}
		w.WantInSync("b1", "b2", "b3")
	})
}

// A forced start gives up the database of a backend that it cannot reach, and not whatever is later found in its place.
func TestForcedStartDoesNotDiscardALaterOccupantOfTheDisk(t *testing.T) {
	t.Parallel()
	for _, returns := range []string{"the discarded database", "a third database"} {
		t.Run(returns, func(t *testing.T) {
			t.Parallel()
			scenarioIn(t, 4, func(t *testing.T, w *world) {
				w.MustCommit(w.Disks[2], 0, "the chosen database")
				w.MustCommit(w.Disks[3], 0, "a third database")
				w.Config.WriteQuorum, w.Config.StartQuorum = 1, 1
				w.StartOn(2).Close()
				w.Disks[0] = w.Disks[2]
				w.SetDown(true, "b2")
				w.Config.Force = []string{"b1"}
				w.Start().Close()

				w.Config.Force = nil
				w.SetDown(false, "b2")
				if returns == "a third database" {
					w.Disks[1] = w.Disks[3]
					mirrorfixture.WantErr[*raidstorage.DivergedError](t, "Recover", w.Start().Recover(t.Context(), "b2"))
					mirrorfixture.WantData(t, w.Disks[1], 0, "a third database")
					return
				}
				if err := w.Start().Recover(t.Context(), "b2"); err != nil {
					t.Fatal(err)
				}
				mirrorfixture.WantData(t, w.Disks[1], 0, "the chosen database")
			})
		})
	}
}
