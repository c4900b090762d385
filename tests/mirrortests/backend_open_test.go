package mirrortests

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// readFor is how long a slow Open takes to scan its file.
const readFor = 50 * time.Minute

// opensSlowly makes each Open of backend i scan a long file and report progress while slow is set.
// opening receives a value whenever a scan starts.
func (w *world) opensSlowly(i int) (slow *atomic.Bool, opening chan struct{}) {
	slow, opening = new(atomic.Bool), make(chan struct{}, 100)
	open := w.Config.Backends[i].Open
	w.Config.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
		if !slow.Load() {
			return open(ctx)
		}
		opening <- struct{}{}
		for began := time.Now(); time.Since(began) < readFor; {
			select {
			case <-time.After(time.Second):
				raidstorage.StillOpening(ctx)
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
		return open(ctx)
	}
	return slow, opening
}

// Disable, Remove and Replace cancel a slow Open instead of waiting for it.
func TestDisableRemoveAndReplaceCancelASlowOpen(t *testing.T) {
	t.Parallel()
	for what, takeOut := range map[string]func(*world, *raidstorage.Mirror) error{
		"disable": func(w *world, m *raidstorage.Mirror) error {
			return m.Disable(w.T.Context(), "b2", "it takes too long")
		},
		"remove": func(w *world, m *raidstorage.Mirror) error { return m.Remove(w.T.Context(), "b2") },
		"replace": func(w *world, m *raidstorage.Mirror) error {
			err := m.Replace(w.T.Context(), "b2", raidstorage.Backend{Open: w.Opener(1)})
			if err == nil {
				w.WaitState(m, "b2", raidstorage.StateInSync)
			}
			return err
		},
		"close": func(_ *world, m *raidstorage.Mirror) error { return m.Close() },
	} {
		for _, disabled := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, disabled before: %v", what, disabled), func(t *testing.T) {
				scenario(t, 2, func(t *testing.T, w *world) {
					w.Config.AutoRecover = raidstorage.AutoRecoverOn
					slow, opening := w.opensSlowly(1)
					m := w.Start()
					w.MustCommit(m, 1, "x")
					slow.Store(true)
					if disabled {
						if err := m.Disable(t.Context(), "b2", "maintenance"); err != nil {
							t.Fatal(err)
						}
						go m.Recover(t.Context(), "b2")
					} else {
						w.Backend("b2").CutOff()
						w.MustCommit(m, 1, "y")
					}
					<-opening
					synctest.Wait()
					began := time.Now()
					if err := takeOut(w, m); err != nil {
						t.Error(err)
					}
					if what == "disable" { // a new Recover does not wait for the old Open either
						slow.Store(false)
						if err := m.Recover(t.Context(), "b2"); err != nil {
							t.Error(err)
						}
					}
					if took := time.Since(began); took > time.Second {
						t.Errorf("the operation waited %v for the slow open, want at most 1s", took)
					}
				})
			})
		}
	}
}

// One backend scans its whole file when it is opened. Startup waits for it only if it is needed.
func TestStartupWaitsOnlyForRequiredBackends(t *testing.T) {
	const timeout = 30 * time.Second // the default
	t.Parallel()
	for _, test := range []struct {
		name   string
		quorum int
		before func(w *world, m *raidstorage.Mirror) // runs before the shutdown
		after  func(w *world)                        // runs after the shutdown
		want   time.Duration                         // duration of the startup
	}{
		{"the slow backend is in sync", 1, nil, nil, timeout},
		{"the slow backend is disabled", 2, func(w *world, m *raidstorage.Mirror) {
			if err := m.Disable(w.T.Context(), "b3", "maintenance"); err != nil {
				w.T.Fatal(err)
			}
		}, nil, timeout},
		{"the slow backend is disabled, and another one comes late", 2, func(w *world, m *raidstorage.Mirror) {
			if err := m.Disable(w.T.Context(), "b3", "maintenance"); err != nil {
				w.T.Fatal(err)
			}
		}, func(w *world) {
			w.SetDown(true, "b2")
			time.AfterFunc(timeout/2, func() { w.SetDown(false, "b2") })
		}, timeout},
		{"the slow backend is needed", 3, nil, nil, readFor},
		{"the slow backend takes little longer than others that are needed", 2, nil, func(w *world) {
			for i := range 2 {
				open, took := w.Config.Backends[i].Open, time.After(readFor*2/3)
				w.Config.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
					for {
						select {
						case <-time.After(time.Second):
							raidstorage.StillOpening(ctx)
						case <-took:
							return open(ctx)
						}
					}
				}
			}
		}, readFor},
		{"the others turn out not to be whole", 1, nil, func(w *world) {
			for i := range 2 {
				log := w.Log(mirrorfixture.Name(i))
				if err := w.Disks[i].Another("by hand").TruncateAfter(w.T.Context(), log[0].TID, log[1].TID); err != nil {
					w.T.Fatal(err)
				}
			}
		}, timeout + readFor},
	} {
		t.Run(test.name, func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				w.Config.StartQuorum, w.Config.AutoRecover = test.quorum, raidstorage.AutoRecoverOn
				slow, _ := w.opensSlowly(2)
				m := w.Start()
				w.MustCommit(m, 1, "one")
				w.MustCommit(m, 1, "two")
				if test.before != nil {
					test.before(w, m)
				}
				m.Close()
				if test.after != nil {
					test.after(w)
				}
				slow.Store(true)
				began := time.Now()
				m = w.Start()
				if took := time.Since(began); took < test.want || took > test.want+time.Second {
					t.Errorf("the start took %v, want %v", took, test.want)
				}
				mirrorfixture.WantData(t, m, 1, "two")
				if test.before != nil { // the backend is disabled
					return
				}
				for i := range 3 {
					w.WaitState(m, mirrorfixture.Name(i), raidstorage.StateInSync)
				}
				w.MustCommit(m, 1, "three")
				w.WantEqual("b1", "b2", "b3")
			})
		})
	}
}

// Code that opens a backend for a remote mirror uses opening.ForMirror to forward the mirror's
// requirements and the opener's progress.
func TestForMirrorForwardsRequirementsAndProgress(t *testing.T) {
	t.Parallel()
	var inner, outer int
	ctx := opening.ForMirror(t.Context(), true, func() { outer++ })
	if !raidstorage.MustExist(ctx) {
		t.Error("the storage need not exist")
	}
	ctx, cancel := context.WithCancel(opening.ForMirror(ctx, false, func() { inner++ }))
	defer cancel()
	if raidstorage.MustExist(ctx) {
		t.Error("the storage must exist")
	}
	raidstorage.StillOpening(ctx)
	if inner != 1 || outer != 1 {
		t.Errorf("progress was reported %d and %d times, want once each", inner, outer)
	}
}

// An opener that panics, or returns neither a storage nor an error, does not crash the process.
func TestPanickingOpenerFailsOnlyItsBackend(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "x")
		if err := m.Disable(t.Context(), "b2", "test"); err != nil {
			t.Fatal(err)
		}
		if err := m.Close(); err != nil {
			t.Fatal(err)
		}
		panics := false
		w.Config.Backends[1].Open = func(context.Context) (raidstorage.Storage, error) {
			if panics {
				panic("a bug")
			}
			return nil, nil
		}
		m = w.Start()
		for _, panics = range []bool{false, true} {
			if err := m.Recover(t.Context(), "b2"); err == nil {
				t.Error("Recover succeeded, although the backend cannot be opened")
			}
		}
		mirrorfixture.WantData(t, m, 1, "x")
	})
}
