package mirrortests

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// withReplacement runs f with a mirror of two backends that have distinct identities, and a third
// storage to replace b2.
func withReplacement(t *testing.T, auto raidstorage.AutoRecover, f func(t *testing.T, w *world, m *raidstorage.Mirror, next raidstorage.Backend)) {
	t.Helper()
	scenarioIn(t, 3, func(t *testing.T, w *world) {
		all := w.Config.Backends
		for i := range all {
			all[i].Identity = "disk of " + all[i].Name
		}
		w.Config.Backends, w.Config.AutoRecover = all[:2:2], auto
		m := w.Start()
		w.Fill(m, 20)
		f(t, w, m, raidstorage.Backend{Name: "b2", Identity: all[2].Identity, Open: all[2].Open})
	})
}

func (w *world) wantLogs(names ...string) {
	w.T.Helper()
	for _, name := range names[1:] {
		if diff := cmp.Diff(w.Log(names[0]), w.Log(name)); diff != "" {
			w.T.Errorf("%s and %s differ:\n%s", names[0], name, diff)
		}
	}
}

// A healthy backend that is being replaced stays in sync until the new storage is, so there are
// always two replicas (rule V10).
//
// Without rule V10: The mirror lacks a replica for the hours that the new disk takes to fill.
func TestV10AHealthyBackendServesUntilTheNewStorageDoes(t *testing.T) {
	t.Parallel()
	for _, auto := range []raidstorage.AutoRecover{raidstorage.AutoRecoverOn, raidstorage.AutoRecoverOff} {
		withReplacement(t, auto, func(t *testing.T, w *world, m *raidstorage.Mirror, next raidstorage.Backend) {
			copied := 0
			w.OnOpen(func(name string, s *storagetest.FaultyStorage) {
				w.OnOpen(nil)
				s.Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Observe, Hook: func() {
					copied++
					w.WantInSync("b1", "b2")
					if copied == 10 {
						w.MustCommit(m, 1, "while the new storage is filled")
						w.wantLogs("b1", "b2")
					}
				}})
			})
			if err := m.Replace(t.Context(), "b2", next); err != nil {
				t.Fatal(err)
			}
			w.WantInSync("b1", "b2")
			if err := m.Recover(t.Context(), "b2"); err != nil {
				t.Fatal(err)
			}
			if copied < 20 {
				t.Errorf("%d transactions were copied", copied)
			}
			w.WantInSync("b1", "b2")
			if r := w.Record(); r.Identities["b2"] != next.Identity || len(r.New) > 0 {
				t.Errorf("the record is %+v", r)
			}
			old := len(w.Log("b2"))
			w.MustCommit(m, 1, "on the new storage")
			synctest.Wait()
			w.wantLogs("b1", "b3") // b2 now uses the disk b3
			if got := len(w.Log("b2")); got != old {
				t.Errorf("the storage that was replaced has %d transactions, and had %d", got, old)
			}
			if got := m.Status().Condition; got != raidstorage.Optimal {
				t.Errorf("the mirror is %v", got)
			}
		})
	}
}

// A pack, another change or a failure of the new storage interrupts the copy, and the old storage
// keeps serving.
func TestV10InterruptedReplacementKeepsTheOldStorageServing(t *testing.T) {
	t.Parallel()
	for what, between := range map[string]func(t *testing.T, w *world, m *raidstorage.Mirror){
		"a pack": func(t *testing.T, w *world, m *raidstorage.Mirror) { mustPack(t, m, raidstorage.MaxTID) },
		"a change": func(t *testing.T, w *world, m *raidstorage.Mirror) {
			if err := m.SetReadPolicy(t.Context(), raidstorage.PrimaryFirst); err != nil {
				t.Error(err)
			}
		},
		"a fault": func(t *testing.T, w *world, m *raidstorage.Mirror) {
			w.Backend("b3").Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Disconnect, Times: 1})
		},
	} {
		t.Run(what, func(t *testing.T) {
			withReplacement(t, raidstorage.AutoRecoverOn, func(t *testing.T, w *world, m *raidstorage.Mirror, next raidstorage.Backend) {
				w.MustCommit(m, 0, storagetest.Pickled("root", 1))
				w.MustCommit(m, 1, storagetest.Pickled("child"))
				ended := make(chan struct{})
				w.OnOpen(func(name string, s *storagetest.FaultyStorage) {
					w.OnOpen(nil)
					s.Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Observe, Times: 1, Hook: func() {
						go func() {
							defer close(ended)
							between(t, w, m)
						}()
						<-time.After(time.Second) // simulated time; the operation has started
					}})
				})
				if err := m.Replace(t.Context(), "b2", next); err != nil {
					t.Fatal(err)
				}
				<-ended
				w.WantInSync("b1", "b2")
				<-time.After(time.Minute) // simulated time
				if r := w.Record(); r.Identities["b2"] != next.Identity {
					t.Errorf("the record is %+v", r)
				}
				w.MustCommit(m, 1, storagetest.Pickled("on the new storage"))
				w.wantLogs("b1", "b3")
			})
		})
	}
}

// A mirror that stops during a replacement restarts from the other backend with the new
// configuration, and from both backends with the old one.
func TestV10AReplacementThatWasInterruptedByARestart(t *testing.T) {
	t.Parallel()
	for _, back := range []bool{false, true} {
		withReplacement(t, raidstorage.AutoRecoverOn, func(t *testing.T, w *world, m *raidstorage.Mirror, next raidstorage.Backend) {
			ctx, ends := context.WithCancel(t.Context())
			w.OnOpen(func(name string, s *storagetest.FaultyStorage) {
				w.OnOpen(nil)
				s.Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Observe, Times: 1, Hook: ends})
			})
			if err := m.Replace(t.Context(), "b2", next); err != nil {
				t.Fatal(err)
			}
			<-ctx.Done()
			w.Crash(m)
			if !back {
				w.Config.Backends[1] = next
			}
			m = w.Start()
			if err := m.Recover(t.Context(), "b2"); err != nil {
				t.Fatal(err)
			}
			w.WantInSync("b1", "b2")
			w.MustCommit(m, 1, "after the restart")
			if back {
				w.wantLogs("b1", "b2")
			} else {
				w.wantLogs("b1", "b3")
			}
		})
	}
}

// A resync that waits for a change must not use a storage that this change has superseded.
func TestV10ASupersededReplacementIsNotUsed(t *testing.T) {
	t.Parallel()
	withReplacement(t, raidstorage.AutoRecoverOff, func(t *testing.T, w *world, m *raidstorage.Mirror, next raidstorage.Backend) {
		ctx := t.Context()
		if err := m.Replace(ctx, "b2", next); err != nil {
			t.Fatal(err)
		}
		txn, err := m.Begin(ctx, raidstorage.Meta{})
		if err == nil {
			_, err = txn.Vote(ctx) // delays the second replacement
		}
		if err != nil {
			t.Fatal(err)
		}
		replaced, recovered := make(chan error, 1), make(chan error, 1)
		next.Identity = "another disk"
		go func() { replaced <- m.Replace(ctx, "b2", next) }()
		synctest.Wait()
		go func() { recovered <- m.Recover(ctx, "b2") }()
		synctest.Wait()
		if err := errors.Join(txn.Abort(ctx), <-replaced); err != nil {
			t.Fatal(err)
		}
		if err := <-recovered; !errors.As(err, new(*raidstorage.InvalidError)) {
			t.Errorf("resync of the superseded storage returned %v, want an *InvalidError", err)
		}
		if got := w.Record().Identities["b2"]; got != "disk of b2" {
			t.Errorf("b2 is %q before the second replacement was resynced", got)
		}
		if err := m.Recover(ctx, "b2"); err != nil {
			t.Fatal(err)
		}
		if got := w.Record().Identities["b2"]; got != next.Identity {
			t.Errorf("b2 is %q, want %q", got, next.Identity)
		}
	})
}
