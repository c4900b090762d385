package mirrortests

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestDisableOutlivesARestart(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		m := w.Start()
		if err := m.Disable(t.Context(), "b1", "maintenance"); err != nil {
			t.Fatal(err)
		}
		if err := m.Disable(t.Context(), "b2", "too much"); !isUnavailable(err) {
			t.Errorf("disabling the last one: got %v, want *UnavailableError", err)
		}
		if _, ok := errors.AsType[*raidstorage.InvalidError](m.Disable(t.Context(), "b9", "")); !ok {
			t.Error("disabling an unknown backend is not refused")
		}
		w.MustCommit(m, 1, "x")
		w.Crash(m)
		m = w.Start()
		<-time.After(time.Hour) // simulated time; there is no automatic recovery
		if got, reason := mirrorfixture.State(m, "b1"); got != raidstorage.StateDisabled {
			t.Errorf("after a restart b1 is %v (%s)", got, reason)
		}
		if err := m.Recover(t.Context(), "b1"); err != nil {
			t.Fatal(err)
		}
		w.WantInSync("b1", "b2")
		w.WantEqual("b1", "b2")
	})
}

// A request to recover a disabled backend survives a crash before the backend is in sync. A backend
// that was unreachable stays disabled.
func TestRecoveryOfADisabledBackendOutlivesARestart(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		m := w.Start()
		if err := m.Disable(t.Context(), "b1", "maintenance"); err != nil {
			t.Fatal(err)
		}
		w.MustCommit(m, 1, "x")
		w.SetDown(true, "b1")
		if err := m.Recover(t.Context(), "b1"); err == nil {
			t.Error("a backend that is away was recovered")
		}
		if got, reason := mirrorfixture.State(m, "b1"); got != raidstorage.StateDisabled {
			t.Errorf("after a recovery that could not reach it b1 is %v (%s)", got, reason)
		}
		w.SetDown(false, "b1")
		w.OnOpen(func(_ string, f *storagetest.FaultyStorage) {
			f.Inject(storagetest.Fault{Call: storagetest.CallRestore, Kind: storagetest.Hang})
		})
		recovered := make(chan error, 1)
		go func() { recovered <- m.Recover(t.Context(), "b1") }()
		w.WaitState(m, "b1", raidstorage.StateRecovering)
		w.Backend("b1").WaitFor(t.Context(), storagetest.CallRestore, 1)
		w.OnOpen(nil)
		w.Crash(m)
		<-recovered
		m = w.Start()
		w.WaitState(m, "b1", raidstorage.StateInSync)
		w.WantEqual("b1", "b2")
	})
}

// A backend stays disabled if Disable is called while an earlier recovery request waits to start.
func TestDisableOverridesAPendingRecover(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		if err := m.Disable(t.Context(), "b1", "maintenance"); err != nil {
			t.Fatal(err)
		}
		opening, opened := make(chan struct{}), make(chan struct{})
		w.OnOpen(func(string, *storagetest.FaultyStorage) {
			close(opening)
			<-opened
		})
		recovered := make(chan error, 1)
		go func() { recovered <- m.Recover(t.Context(), "b1") }()
		<-opening
		if err := m.Disable(t.Context(), "b1", "no, not yet"); err != nil {
			t.Fatal(err)
		}
		w.OnOpen(nil)
		close(opened)
		mirrorfixture.WantErr[*raidstorage.InvalidError](t, "Recover", <-recovered)
		w.WaitState(m, "b1", raidstorage.StateDisabled)
		if r := w.Record(); !slices.Contains(r.Disabled, "b1") || slices.Contains(r.InSync, "b1") {
			t.Errorf("the record is %+v", r)
		}
		if err := m.Recover(t.Context(), "b1"); err != nil {
			t.Fatal(err)
		}
		w.WantInSync("b1", "b2")
	})
}

// Disable overrides a pending Recover for every role, when both wait for the same commit.
func TestDisableOverridesAPendingRecoverInEveryRole(t *testing.T) {
	t.Parallel()
	for _, role := range []raidstorage.Role{raidstorage.RoleFull, raidstorage.RoleAsync, raidstorage.RoleSpare} {
		t.Run(role.String(), func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				w.Config.Backends[2].Role = role
				m := w.Start()
				if err := m.Disable(t.Context(), "b3", "maintenance"); err != nil {
					t.Fatal(err)
				}
				txn, err := m.Begin(t.Context(), raidstorage.Meta{})
				if err == nil {
					_, err = txn.Vote(t.Context())
				}
				if err != nil {
					t.Fatal(err)
				}
				disabled, recovered := make(chan error, 1), make(chan error, 1)
				go func() { disabled <- m.Disable(t.Context(), "b3", "no, not yet") }()
				synctest.Wait()
				go func() { recovered <- m.Recover(t.Context(), "b3") }()
				synctest.Wait()
				if err := errors.Join(txn.Abort(t.Context()), <-disabled); err != nil {
					t.Fatal(err)
				}
				mirrorfixture.WantErr[*raidstorage.InvalidError](t, "Recover", <-recovered)
				w.WaitState(m, "b3", raidstorage.StateDisabled)
				if r := w.Record(); !slices.Contains(r.Disabled, "b3") {
					t.Errorf("the record is %+v", r)
				}
				if err := m.Recover(t.Context(), "b3"); err != nil {
					t.Fatal(err)
				}
				if got, reason := mirrorfixture.State(m, "b3"); got == raidstorage.StateDisabled || slices.Contains(w.Record().Disabled, "b3") {
					t.Errorf("b3 is %v (%s)", got, reason)
				}
			})
		})
	}
}

// An operator disables a backend while its supervisor waits for it to open.
func TestDisableOverridesAnAutomaticRecoveryThatIsOpening(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		opening, goOn := make(chan struct{}), make(chan struct{})
		slow := make(chan struct{}, 1) // a value makes the next Open slow
		inner := w.Config.Backends[1].Open
		w.Config.Backends[1].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			select {
			case <-slow:
				close(opening)
				<-goOn
			default:
			}
			return inner(ctx)
		}
		m := w.Start()
		w.MustCommit(m, 1, "one")
		slow <- struct{}{}
		w.Backend("b2").CutOff()
		w.MustCommit(m, 1, "two")
		<-opening
		if err := m.Disable(t.Context(), "b2", "it lies"); err != nil {
			t.Fatal(err)
		}
		close(goOn)
		<-time.After(time.Hour) // simulated time
		synctest.Wait()
		got, reason := mirrorfixture.State(m, "b2")
		if record := w.Record(); got != raidstorage.StateDisabled || !slices.Equal(record.Disabled, []string{"b2"}) {
			t.Errorf("b2, which was disabled, is %v (%s); the record calls %v in sync and %v disabled",
				got, reason, record.InSync, record.Disabled)
		}
		w.WantInSync("b1")
	})
}

// Disable fails for a backend that is being removed, and the record does not list that backend.
func TestDisableFailsForABackendBeingRemoved(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		w.Fill(m, 5)
		disabled := make(chan error, 1)
		var once sync.Once
		w.Register.On(func(raidstorage.Membership) mirrorfixture.RegisterFault {
			once.Do(func() { // the commit slot is held
				go func() { disabled <- m.Disable(context.Background(), "b3", "late") }()
				synctest.Wait() // Disable waits for the commit slot
			})
			return mirrorfixture.RegisterWorks
		})
		if err := m.Remove(t.Context(), "b3"); err != nil {
			t.Fatal(err)
		}
		mirrorfixture.WantErr[*raidstorage.InvalidError](t, "Disable", <-disabled)
		if r := w.Record(); slices.Contains(r.Disabled, "b3") {
			t.Errorf("the membership record lists b3 as disabled: %+v", r)
		}
	})
}

// slowToClose is a storage that closes slowly, like a file that writes a large index.
type slowToClose struct {
	raidstorage.Storage
	takes  time.Duration
	closed *atomic.Bool
}

func (s slowToClose) Close() error {
	time.Sleep(s.takes)
	s.closed.Store(true)
	return s.Storage.Close()
}

// After Disable, an operator may delete the backend's index or unmount its disk.
func TestDisableWaitsUntilTheStorageIsClosed(t *testing.T) {
	t.Parallel()
	const bound = time.Minute
	for what, takes := range map[string]time.Duration{"Close takes a while": bound / 2, "Close hangs": time.Hour} {
		t.Run(what, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				var closed atomic.Bool
				open := w.Config.Backends[0].Open
				w.Config.Backends[0].Open = func(ctx context.Context) (raidstorage.Storage, error) {
					s, err := open(ctx)
					return slowToClose{s, takes, &closed}, err
				}
				w.Config.Timeouts.Open = bound
				m := w.Start()
				began, disabled := time.Now(), make(chan error, 1)
				go func() { disabled <- m.Disable(t.Context(), "b1", "maintenance") }()
				synctest.Wait()
				w.MustCommit(m, 1, "meanwhile")
				if waited := time.Since(began); waited > 0 {
					t.Errorf("a commit has waited for %v", waited)
				}
				if err := <-disabled; err != nil || closed.Load() != (takes < bound) || time.Since(began) > bound {
					t.Errorf("Disable has returned %v after %v; closed: %v", err, time.Since(began), closed.Load())
				}
				time.Sleep(takes) // let all goroutines exit
			})
		})
	}
}

// The operator replaces the files as soon as Disable returns, and the next open needs their lock.
func TestDisableWaitsForAStorageThatIsOpening(t *testing.T) {
	t.Parallel()
	const bound = time.Minute
	for what, takes := range map[string]time.Duration{"Open takes a while": bound / 2, "Open hangs": time.Hour} {
		t.Run(what, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				var slow, closed atomic.Bool
				open := w.Config.Backends[0].Open
				w.Config.Backends[0].Open = func(ctx context.Context) (raidstorage.Storage, error) {
					s, err := open(ctx)
					if slow.Swap(false) {
						time.Sleep(takes)
						s = slowToClose{s, 0, &closed}
					}
					return s, err
				}
				w.Config.Timeouts.Open = bound
				m := w.Start()
				wantSame(t, "Disable", m.Disable(t.Context(), "b1", "first"), nil)
				slow.Store(true)
				go m.Recover(t.Context(), "b1")
				synctest.Wait()

				began := time.Now()
				if err := m.Disable(t.Context(), "b1", "again"); err != nil || closed.Load() != (takes < bound) || time.Since(began) > bound {
					t.Errorf("Disable has returned %v after %v; closed: %v", err, time.Since(began), closed.Load())
				}
				time.Sleep(takes) // let all goroutines exit
			})
		})
	}
}
