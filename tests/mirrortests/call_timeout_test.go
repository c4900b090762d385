package mirrortests

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// maxHangDelay is the longest delay that a hanging backend may cause.
const maxHangDelay = 6 * time.Second

// A hanging backend is removed after a few seconds, regardless of the configured timeouts. Those
// are meant for backends that other clients keep waiting.
func TestHungBackendIsDroppedWithinSeconds(t *testing.T) {
	t.Parallel()
	for _, call := range []storagetest.Call{storagetest.CallBegin, storagetest.CallStore, storagetest.CallVote, storagetest.CallFinish} {
		for _, kind := range []storagetest.Kind{storagetest.Hang, storagetest.HangHard} {
			t.Run(fmt.Sprint(call, " ", kind), func(t *testing.T) {
				scenario(t, 2, func(t *testing.T, w *world) {
					w.Config.Timeouts = raidstorage.Timeouts{} // the defaults
					m := w.Start()
					w.Backend("b2").Inject(storagetest.Fault{Call: call, Kind: kind})
					start := time.Now()
					w.MustCommit(m, 1, "x")
					if took := time.Since(start); took > maxHangDelay {
						t.Errorf("the commit took %v", took)
					}
					w.WantInSync("b1")
					w.Backend("b2").Release()
				})
			})
		}
	}
}

// A frozen file system can be opened and read. A takeover must not wait for it if it has a quorum without it.
func TestStartDropsABackendThatHangsOnWritesWithinSeconds(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		slow   string
		quorum int
		want   []string
	}{{"b1", 2, []string{"b2", "b3"}}, {"b3", 2, []string{"b1", "b2"}}, {"b1", 3, []string{"b1", "b2", "b3"}}} {
		t.Run(fmt.Sprint(test.slow, " with quorum ", test.quorum), func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				w.Config.Timeouts, w.Config.WriteQuorum, w.Config.StartQuorum = raidstorage.Timeouts{}, test.quorum, 2
				m := w.Start()
				w.MustCommit(m, 1, "x")
				m.Close()
				w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
					if name == test.slow {
						f.Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Observe, Delay: 20 * time.Second})
					}
				})
				start := time.Now()
				w.Start()
				if took := time.Since(start); test.quorum < 3 && took > maxHangDelay {
					t.Errorf("the start took %v", took)
				}
				w.WantInSync(test.want...)
			})
		})
	}
}

// The short timeout does not apply if all backends are equally slow.
func TestEquallySlowBackendsAreNotDropped(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.Timeouts = raidstorage.Timeouts{}
		m := w.Start()
		for _, b := range []string{"b1", "b2"} {
			w.Backend(b).Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Observe, Delay: 20 * time.Second})
		}
		w.MustCommit(m, 1, "x")
		w.WantInSync("b1", "b2")
	})
}

// An operator who knows that a disk stalls can configure longer timeouts.
func TestLongerTimeoutToleratesAStalledCommit(t *testing.T) {
	t.Parallel()
	const timeout = 10 * time.Minute
	for _, call := range []storagetest.Call{storagetest.CallVote, storagetest.CallFinish, storagetest.CallAbort} {
		t.Run(string(call), func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.Config.Timeouts = raidstorage.Timeouts{Vote: timeout, Finish: timeout}
				m := w.Start()
				w.Backend("b2").Inject(storagetest.Fault{Call: call, Kind: storagetest.Observe, Delay: timeout / 7, Times: 1})
				if call == storagetest.CallAbort {
					txn := begin(t, m, raidstorage.Meta{}, 1, 0)
					if _, err := txn.Vote(t.Context()); err != nil {
						t.Fatal(err)
					}
					if err := txn.Abort(t.Context()); err != nil {
						t.Fatal(err)
					}
				}
				w.MustCommit(m, 1, "x")
				w.WantInSync("b1", "b2")
				if got, reason := mirrorfixture.State(m, "b2"); got != raidstorage.StateInSync {
					t.Errorf("b2 is %v (%s)", got, reason)
				}
			})
		})
	}
}

// A health check does not remove a backend for a stall that a commit would have tolerated.
func TestLongerTimeoutToleratesAStalledHealthCheck(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		const timeout = 10 * time.Minute
		w.Config.Timeouts = raidstorage.Timeouts{Finish: timeout}
		files := w.checkable()
		m := w.Start()
		w.MustCommit(m, 1, "x")
		files["b2"].stall.Store(int64(timeout / 7))
		idle(timeout)
		if got, reason := mirrorfixture.State(m, "b2"); got != raidstorage.StateInSync {
			t.Errorf("b2 is %v (%s)", got, reason)
		}
	})
}

// The mirror does not wait again for a server that was silent during a read, but does for one that
// was only busy.
func TestServerThatWasSilentDuringAReadIsNotAwaitedAgain(t *testing.T) {
	t.Parallel()
	for name, silent := range map[string]bool{"hangs": true, "busy": false} {
		t.Run(name, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.Config.ReadPolicy = raidstorage.PrimaryFirst
				hangs := false
				for i, b := range w.Config.Backends {
					w.Config.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
						s, err := b.Open(ctx)
						return server{s, func() bool { return hangs && silent && b.Name == "b1" }}, err
					}
				}
				m := w.Start()
				w.MustCommit(m, 1, "x")
				hangs = true
				w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallLoad, Kind: storagetest.Hang, Times: 1})
				mirrorfixture.WantData(t, m, 1, "x")
				if got, reason := mirrorfixture.State(m, "b1"); (got == raidstorage.StateInSync) == silent {
					t.Errorf("b1 is %v (%s)", got, reason)
				}
			})
		})
	}
}

// A host answers checks while its disk hangs. That must not extend a read that blocks commits (rule P6).
func TestHungReadOfARemoteTailCostsOneTimeout(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.WriteQuorum, w.Config.Timeouts.Read = 1, mirrorfixture.VoteTimeout/4
		open := w.Config.Backends[0].Open
		w.Config.Backends[0].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := open(ctx)
			return server{s, func() bool { return false }}, err
		}
		m := w.Start()
		w.MustCommit(m, 1, "one")
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallIterate, Delay: time.Hour})
		start := time.Now()
		_ = m.Disable(t.Context(), "b3", "test") // compares the other tails first
		if took := time.Since(start); w.Backend("b1").Fired() == 0 || took > 2*mirrorfixture.VoteTimeout {
			t.Errorf("commits were blocked for %v by %d hung reads", took, w.Backend("b1").Fired())
		}
	})
}

// server is a backend in another process. It sends no heartbeats while silent returns true.
type server struct {
	raidstorage.Storage
	silent func() bool
}

func (server) Check(context.Context) error { return nil }
func (server) Server() string              { return "server" }

func (s server) Heard() time.Time {
	if s.silent() {
		return time.Time{}
	}
	return time.Now()
}

// A recovery target that ignores its context delays commits by at most one timeout, and does not
// block Close forever (rule P6).
func TestHungRecoveryTargetDelaysCommitsByOneTimeout(t *testing.T) {
	t.Parallel()
	for _, call := range []storagetest.Call{storagetest.CallLastTID, storagetest.CallIterate, storagetest.CallNext, storagetest.CallBegin,
		storagetest.CallRestore, storagetest.CallVote, storagetest.CallFinish, storagetest.CallNewOIDs, storagetest.CallAbort} {
		t.Run(fmt.Sprint("in ", call), func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				const openTimeout = 12 * time.Second
				w.Config.Timeouts.Open = openTimeout
				m := w.Start()
				w.MustCommit(m, 1, "one")
				w.Backend("b2").CutOff()
				w.MustCommit(m, 1, "two")
				w.OnOpen(func(_ string, f *storagetest.FaultyStorage) {
					f.Inject(storagetest.Fault{Call: call, Kind: storagetest.HangHard})
				})
				recovered := make(chan error, 1)
				go func() { recovered <- m.Recover(t.Context(), "b2") }()
				synctest.Wait()
				b2 := w.Backend("b2")
				if b2.Fired() == 0 {
					t.Error("the recovery does not hang")
				}
				start := time.Now()
				done := make(chan error, 1)
				go func() { _, err := mirrorfixture.Commit(m, 2, "three"); done <- err }()
				select {
				case err := <-done:
					if took := time.Since(start); err != nil || took > max(mirrorfixture.VoteTimeout, mirrorfixture.FinishTimeout) {
						t.Errorf("the commit took %v, error %v", took, err)
					}
				case <-time.After(time.Hour): // simulated time
					t.Error("the commit waits for a backend that is not in sync")
					b2.Release()
				}
				<-time.After(time.Minute)
				start = time.Now()
				w.MustCommit(m, 2, "four")
				if took := time.Since(start); took != 0 {
					t.Errorf("the next commit took %v", took)
				}
				wantCloseReportsHungBackend(t, m, b2, 3*openTimeout)
				<-recovered
			})
		})
	}
}
