package histories_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// The process crashes before, during or after the update of the membership record. Either
// configuration must then open with every acknowledged transaction.
func TestAfterACrashEitherConfigurationOpens(t *testing.T) {
	t.Parallel()
	changes := map[string][]string{"add": {"b1", "b2", "b3", "b4"}, "remove": {"b1", "b3"}, "replace": {"b1", "b2", "b3"}, "both": {"b4", "b3", "b1"}}
	for kind, names := range changes {
		for _, when := range []string{"before", "reply lost", "after", "recovered"} {
			for _, config := range []string{"old", "new"} {
				t.Run(fmt.Sprintf("%s, %s, %s", kind, when, config), func(t *testing.T) {
					t.Parallel()
					scenarioIn(t, 4, func(t *testing.T, w *mirrorfixture.World) {
						for i := range w.Config.Backends {
							w.Config.Backends[i].Identity = "disk " + mirrorfixture.Name(i)
						}
						w.All = w.Config.Backends
						w.Config.Backends = w.All[:3:3]
						m := w.Start()
						w.Fill(m, 20)
						c := w.Only(m, names...)
						wanted := make([]raidstorage.Backend, 0, len(names))
						for i, name := range names {
							all := slices.IndexFunc(w.All, func(a raidstorage.Backend) bool { return a.Name == name })
							c.Backends[i].Identity = w.All[all].Identity
							if kind == "replace" && name == "b2" { // replaced by an empty disk
								c.Backends[i].Open, c.Backends[i].Identity = w.Opener(3), "another disk"
								wanted = append(wanted, c.Backends[i])
								continue
							}
							wanted = append(wanted, w.All[all])
						}
						w.Register.On(func(next raidstorage.Membership) mirrorfixture.RegisterFault {
							if !strings.HasPrefix(next.Reason, "change: ") || when == "after" || when == "recovered" {
								return mirrorfixture.RegisterWorks
							}
							if when == "before" {
								return mirrorfixture.RegisterIsGone
							}
							return mirrorfixture.RegisterDies
						})
						err := m.Change(t.Context(), c)
						if (err == nil) != (when == "after" || when == "recovered") {
							t.Fatalf("Change: %v", err)
						}
						if err == nil {
							w.MustCommit(m, 1, "after")
						}
						if when == "recovered" {
							for _, name := range names {
								if err := m.Recover(t.Context(), name); err != nil {
									t.Fatal(err)
								}
							}
							w.MustCommit(m, 1, "recovered")
						}
						want := w.Log("b1")
						w.Crash(m)
						if config == "new" {
							w.Config.Backends = wanted
						}
						m = w.Start()
						got, err := storagetest.Log(t.Context(), m)
						if err != nil {
							t.Fatal(err)
						}
						if diff := cmp.Diff(want, got); diff != "" {
							t.Errorf("after the restart the log is another one:\n%s", diff)
						}
						for _, b := range w.Config.Backends {
							if err := m.Recover(t.Context(), b.Name); err != nil {
								t.Errorf("recover %s: %v", b.Name, err)
							}
						}
						w.MustCommit(m, 1, "restarted")
						if s := m.Status(); s.Condition != raidstorage.Optimal {
							t.Errorf("the mirror is %v: %s", s.Condition, s.Reason)
						}
					})
				})
			}
		}
	}
}

// The record holds each storage's identity, so a replaced storage is not trusted because of its
// name.
func TestReplacedStorageIsNotTrustedAtStartup(t *testing.T) {
	t.Parallel()
	for _, moved := range []int{1, 2} {
		t.Run(fmt.Sprint(moved, " of 2"), func(t *testing.T) {
			t.Parallel()
			scenarioIn(t, 3, func(t *testing.T, w *mirrorfixture.World) {
				w.Config.Backends = w.Config.Backends[:2]
				for i := range w.Config.Backends {
					w.Config.Backends[i].Identity = "old place of " + mirrorfixture.Name(i)
				}
				m := w.Start()
				w.Fill(m, 20)
				w.Crash(m)
				if moved == 1 {
					w.Config.Backends[1].Open, w.Config.Backends[1].Identity = w.Opener(2), "new place"
					w.SetDown(true, "b1")
					_, err := raidstorage.Open(t.Context(), w.Config)
					mirrorfixture.WantErr[*raidstorage.StartError](t, "Open with the exchanged one alone", err)
					w.SetDown(false, "b1")
					m = w.Start()
					w.WantInSync("b1")
					if err := m.Recover(t.Context(), "b2"); err != nil {
						t.Fatal(err)
					}
				} else { // the whole database has moved, which an operator must confirm
					for i := range w.Config.Backends {
						w.Config.Backends[i].Identity = "new place of " + mirrorfixture.Name(i)
					}
					_, err := raidstorage.Open(t.Context(), w.Config)
					mirrorfixture.WantErr[*raidstorage.StartError](t, "Open after a move", err)
					w.Config.Force = []string{"b1", "b2"}
					m = w.Start()
				}
				w.WantInSync("b1", "b2")
				w.MustCommit(m, 1, "x")
			})
		})
	}
}

// A reconfiguration may delay commits and reads, but must not fail them.
func TestCommitsAndReadsContinueDuringReconfiguration(t *testing.T) {
	t.Parallel()
	scenarioIn(t, 5, func(t *testing.T, w *mirrorfixture.World) {
		w.All = w.Config.Backends
		w.Config.Backends = w.All[:3:3]
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		m := w.Start()
		w.Fill(m, 20)
		ctx, stop := context.WithCancel(t.Context())
		var clients sync.WaitGroup
		var mu sync.Mutex
		acknowledged := map[raidstorage.TID]string{}
		for i := range 4 {
			clients.Go(func() {
				oid := raidstorage.OID(1000 + i)
				for n := 0; ctx.Err() == nil; n++ {
					data := fmt.Sprintf("%d of %d", n, i)
					tid, err := mirrorfixture.Commit(m, oid, data)
					if err != nil {
						t.Errorf("commit %s: %v", data, err)
						return
					}
					mu.Lock()
					acknowledged[tid] = data
					mu.Unlock()
					mirrorfixture.WantData(t, m, oid, data)
					<-time.After(time.Millisecond)
				}
			})
		}
		sets := [][]string{{"b1", "b2", "b3", "b4"}, {"b1", "b4", "b3"}, {"b5", "b4", "b3"}, {"b5", "b4", "b3", "b1", "b2"}, {"b2", "b1"}, {"b1", "b2", "b3"}}
		for range 3 {
			for i, names := range sets {
				c := w.Only(m, names...)
				c.WriteQuorum, c.StartQuorum, c.ReadPolicy = 1, 1, raidstorage.ReadPolicy(i%3)
				if err := m.Change(t.Context(), c); err != nil {
					t.Fatal(err)
				}
				for _, name := range names {
					w.WaitState(m, name, raidstorage.StateInSync)
				}
				<-time.After(10 * time.Millisecond)
			}
		}
		stop()
		clients.Wait()
		log := w.WantEqual("b1", "b2", "b3")
		for _, txn := range log {
			if acknowledged[txn.TID] == txn.Description {
				delete(acknowledged, txn.TID)
			}
		}
		if len(acknowledged) > 0 {
			t.Errorf("%d acknowledged transactions are lost", len(acknowledged))
		}
		if err := m.Close(); err != nil {
			t.Error(err)
		}
	})
}

// Concurrent reconfigurations are serialized, and each is atomic.
func TestConcurrentReconfigurationsAreSerialized(t *testing.T) {
	t.Parallel()
	scenarioIn(t, 5, func(t *testing.T, w *mirrorfixture.World) {
		m := w.StartOn(2)
		var all sync.WaitGroup
		for i := 2; i < 5; i++ {
			all.Go(func() {
				if err := m.Add(t.Context(), w.All[i]); err != nil {
					t.Error(err)
				}
			})
		}
		all.Wait()
		if n := len(m.Status().Backends); n != 5 {
			t.Errorf("%d backends", n)
		}
	})
}
