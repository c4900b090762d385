package mirrortests

import (
	"context"
	"errors"
	"math"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// step is how long a slow backend takes to copy one transaction, in simulated time.
const step = 100 * time.Millisecond

// lagging starts a mirror whose named backends lack n transactions of equal size, and take one step
// to copy each.
func (w *world) lagging(n int, names ...string) *raidstorage.Mirror {
	w.T.Helper()
	m := w.Start()
	for i := range n {
		w.MustCommit(m, raidstorage.OID(i%5+1), sized(100))
	}
	w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
		f.Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Observe, Delay: step})
	})
	for _, name := range names {
		w.replace(m, name)
	}
	return m
}

// replace gives a backend an empty disk.
func (w *world) replace(m *raidstorage.Mirror, backend string) {
	w.T.Helper()
	if err := m.Disable(w.T.Context(), backend, "new disk"); err != nil {
		w.T.Fatal(err)
	}
	for i := range w.Disks {
		if mirrorfixture.Name(i) == backend {
			w.Disks[i] = memstorage.New(backend)
		}
	}
}

func sized(n int) string { return strings.Repeat("x", n) }

// writers starts n goroutines that each begin a transaction every pause, or as soon as they can.
// stop waits for them, and returns the number of commits.
func (w *world) writers(m *raidstorage.Mirror, n int, pause time.Duration) (stop func() int) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	var mu sync.Mutex // guards commits
	commits := 0
	for i := range n {
		wg.Go(func() {
			ticks := time.NewTicker(pause)
			defer ticks.Stop()
			for {
				select {
				case <-ctx.Done():
					return
				case <-ticks.C:
				}
				if _, err := mirrorfixture.Commit(m, raidstorage.OID(1000+i), sized(100)); err != nil {
					w.T.Errorf("writer %d: %v", i, err)
					return
				}
				mu.Lock()
				commits++
				mu.Unlock()
			}
		})
	}
	return func() int {
		cancel()
		wg.Wait()
		return commits
	}
}

// Without throttling, a recovery never catches up with fast writers (rule V5).
func TestV5UnthrottledRecoveryNeverCatchesUpWithFastWriters(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.CatchUp.Off = true
		m := w.lagging(30, "b2")
		stop := w.writers(m, 1, step/2)
		ctx, cancel := context.WithTimeout(t.Context(), 10*2*30*step)
		defer cancel()
		if err := m.Recover(ctx, "b2"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the recovery ended with %v, in ten times the time", err)
		}
		if commits := stop(); commits < 1190 {
			t.Errorf("%d commits in the time of 1200", commits)
		}
		if got := m.Status().CatchUp; got != (raidstorage.CatchUpStatus{}) {
			t.Errorf("status %+v", got)
		}
	})
}

// hung starts a recovery of b2 that stalls while copying, and returns a channel for its result.
func (w *world) hung() (*raidstorage.Mirror, chan error) {
	w.T.Helper()
	m := w.Start()
	for range 50 {
		w.MustCommit(m, 1, sized(100))
	}
	w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
		f.Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Hang, After: 10})
	})
	w.replace(m, "b2")
	done := make(chan error, 1)
	go func() { done <- m.Recover(context.Background(), "b2") }()
	synctest.Wait()
	return m, done
}

// A stalled recovery delays each commit by MaxDelay until the recovery fails. Commits that proceed
// without credit count as debt (rule V5).
func TestV5StalledRecoveryDelaysCommitsByMaxDelay(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		const maxDelay = 700 * time.Millisecond
		w.Config.CatchUp.MaxDelay = maxDelay
		m, done := w.hung()
		for range 5 {
			w.MustCommit(m, 2, sized(100)) // paid for by the ten copied transactions
		}
		began := time.Now()
		commits := 0
		for ; time.Since(began)+maxDelay < mirrorfixture.VoteTimeout; commits++ {
			before := time.Now()
			w.MustCommit(m, 2, sized(100))
			if delay := time.Since(before); delay != maxDelay {
				t.Errorf("commit %d waited %v", commits, delay)
			}
		}
		s := m.Status().CatchUp
		limit := raidstorage.Duration(maxDelay)
		want := raidstorage.CatchUpStatus{Ratio: 2, MaxDelay: limit, Backend: "b2", Delayed: int64(commits), Expired: int64(commits),
			Delay: raidstorage.Duration(commits) * limit, Latest: limit}
		if s != want {
			t.Errorf("status %+v, want %+v", s, want)
		}
		// This commit is waiting when the recovery fails.
		before := time.Now()
		w.MustCommit(m, 2, sized(100))
		// The timeout runs from the recovery's last progress.
		if end, delay := <-done, time.Since(before); end == nil || delay >= maxDelay || time.Since(began).Truncate(10*time.Millisecond) != mirrorfixture.VoteTimeout {
			t.Errorf("the recovery ended with %v after %v; a commit waited %v", end, time.Since(began), delay)
		}
		before = time.Now()
		w.MustCommit(m, 2, sized(100))
		if delay := time.Since(before); delay != 0 {
			t.Errorf("after the recovery has failed a commit waited %v", delay)
		}
	})
}

func TestV5NoCommitOfManyWaitsLongerThanMaxDelay(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.CatchUp.MaxDelay = 3 * step
		m := w.lagging(100, "b2")
		done := make(chan error, 1)
		go func() { done <- m.Recover(context.Background(), "b2") }()
		synctest.Wait()
		var wg sync.WaitGroup
		for i := range 40 {
			wg.Go(func() {
				before := time.Now()
				w.MustCommit(m, raidstorage.OID(100+i), sized(100*i+1))
				if delay := time.Since(before); delay > 3*step {
					t.Errorf("commit %d waited %v", i, delay)
				}
			})
		}
		synctest.Wait()
		if s := m.Status().CatchUp; s.Waiting != 40 || s.Backend != "b2" {
			t.Errorf("status %+v", s)
		}
		wg.Wait()
		if s := m.Status().CatchUp; s.Waiting != 0 || s.Expired < 30 || s.Delayed != 40 {
			t.Errorf("status %+v", s)
		}
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// A throttled commit holds no lock, and returns when its context is canceled or the mirror closes.
func TestV5ThrottledCommitHoldsNoLock(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.CatchUp.MaxDelay = time.Hour
		w.Config.Timeouts.Vote = 2 * time.Hour
		m, done := w.hung()
		for range 5 {
			w.MustCommit(m, 2, sized(100))
		}
		vote := func(ctx context.Context) (raidstorage.Txn, chan error) {
			txn, err := m.Begin(ctx, raidstorage.Meta{})
			if err == nil {
				err = txn.Store(ctx, 3, 0, []byte("x"))
			}
			if err != nil {
				t.Fatal(err)
			}
			voted := make(chan error, 1)
			go func() { _, err := txn.Vote(ctx); voted <- err }()
			synctest.Wait()
			return txn, voted
		}
		ctx, cancel := context.WithCancel(t.Context())
		txn, voted := vote(ctx)
		before := time.Now()
		if err := m.Disable(t.Context(), "b1", "it is the last"); err == nil { // takes the commit slot
			t.Error("the last backend was disabled")
		}
		cancel()
		if err := <-voted; !errors.Is(err, context.Canceled) || time.Since(before) > 0 {
			t.Errorf("Vote: %v after %v", err, time.Since(before))
		}
		if err := txn.Abort(t.Context()); err != nil {
			t.Error(err)
		}
		if s := m.Status().CatchUp; s.Waiting != 0 {
			t.Errorf("%d wait", s.Waiting)
		}
		txn, voted = vote(t.Context())
		go m.Close()
		if err := <-voted; !errors.Is(err, raidstorage.ErrClosed) {
			t.Errorf("Vote: %v, want ErrClosed", err)
		}
		if err := txn.Abort(t.Context()); err != nil {
			t.Error(err)
		}
		w.Backend("b2").Release()
		<-done
	})
}

// Conflicts, aborts and canceled waits change nothing, so their credit is refunded.
func TestV5CreditOfUncommittedTransactionsIsRefunded(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.CatchUp.MaxDelay = time.Second
		m, done := w.hung()
		for i := range 20 {
			txn, err := m.Begin(t.Context(), raidstorage.Meta{Description: []byte(sized(100))})
			if err != nil {
				t.Fatal(err)
			}
			serial := raidstorage.TID(1) // no revision has this serial
			if i%2 == 0 {
				serial = w.Serial(m, 1)
			}
			if err := txn.Store(t.Context(), 1, serial, []byte(sized(100))); err != nil {
				t.Fatal(err)
			}
			_, err = txn.Vote(t.Context())
			if conflict := isConflict(err); conflict != (i%2 == 1) {
				t.Errorf("Vote %d: %v", i, err)
			}
			if err := txn.Abort(t.Context()); err != nil {
				t.Error(err)
			}
		}
		for range 5 {
			w.MustCommit(m, 2, sized(100))
		}
		if s := m.Status().CatchUp; s.Delayed != 0 {
			t.Errorf("commits waited that are paid for: %+v", s)
		}
		w.MustCommit(m, 2, sized(100))
		if s := m.Status().CatchUp; s.Delayed != 1 {
			t.Errorf("the sixth did not wait: %+v", s)
		}
		<-done
	})
}

func isConflict(err error) bool {
	_, ok := errors.AsType[*raidstorage.ConflictError](err)
	return ok
}

// With several recoveries, the slowest sets the pace, and all complete in time.
func TestV5SlowestRecoverySetsTheThrottleRate(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		const lag = 40
		w.Config.WriteQuorum = 1
		w.Config.CatchUp.MaxDelay = time.Minute
		m := w.lagging(lag, "b2", "b3")
		w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
			delay := step
			if name == "b3" {
				delay = 4 * step
			}
			f.Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Observe, Delay: delay})
		})
		stop := w.writers(m, 3, step/20)
		began := time.Now()
		var wg sync.WaitGroup
		for i, name := range []string{"b2", "b3"} {
			wg.Go(func() {
				if err := m.Recover(context.Background(), name); err != nil {
					t.Error(err)
				}
				// Once b2 has joined, it takes part in commits and slows them further.
				each := time.Duration(1+3*i) * step
				if took, most := time.Since(began), (2*lag+limits.JoinLag)*each; took > most {
					t.Errorf("%s took %v, want at most %v", name, took, most)
				}
			})
		}
		<-time.After(10 * step)
		if s := m.Status().CatchUp; s.Backend != "b3" {
			t.Errorf("commits wait for %q, not for the slowest", s.Backend)
		}
		wg.Wait()
		stop()
		w.WantInSync("b1", "b2", "b3")
		w.WantEqual("b1", "b2", "b3")
	})
}

// Events report when throttling starts, for which backend, and when it stops.
func TestV5ThrottlingEmitsEvents(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.lagging(20, "b2")
		events := m.Watch(t.Context())
		stop := w.writers(m, 1, step/10)
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		stop()
		m.Close()
		var heard []raidstorage.Event
		for e := range events {
			if e.Kind == raidstorage.EventCatchUp {
				heard = append(heard, e)
			}
		}
		if len(heard) != 2 {
			t.Fatalf("events %v", heard)
		}
		begin, end := heard[0], heard[1]
		if begin.Backend != "b2" || begin.CatchUp.Backend != "b2" || begin.CatchUp.Waiting != 1 || begin.Condition != raidstorage.Recovering {
			t.Errorf("wrong event at the start of throttling: %+v, %+v", begin, begin.CatchUp)
		}
		if end.CatchUp.Backend != "" || end.CatchUp.Waiting != 0 || end.CatchUp.Delayed < 10 || end.CatchUp.Delay == 0 {
			t.Errorf("wrong event at the end of throttling: %+v, %+v", end, end.CatchUp)
		}
		for _, e := range heard {
			if !strings.Contains(e.String(), "commits") {
				t.Errorf("in words: %q", e)
			}
		}
	})
}

func TestCatchUpIsValidated(t *testing.T) {
	t.Parallel()
	valid := func(c raidstorage.CatchUp) bool {
		w := newWorld(t, 1)
		w.Config.CatchUp = c
		return w.Config.Validate() == nil
	}
	for _, c := range []raidstorage.CatchUp{{}, {Ratio: 1.01}, {Ratio: 100, MaxDelay: 1}, {Off: true}} {
		if !valid(c) {
			t.Errorf("%+v is refused", c)
		}
	}
	for _, c := range []raidstorage.CatchUp{{Ratio: 1}, {Ratio: 0.5}, {Ratio: -2}, {Ratio: math.NaN()}, {Ratio: math.Inf(1)}, {MaxDelay: -1}} {
		if valid(c) {
			t.Errorf("%+v is accepted", c)
		}
	}
}
