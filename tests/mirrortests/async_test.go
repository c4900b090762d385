package mirrortests

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// following runs f in simulated time, with the given number of full backends and a last,
// asynchronous one.
func following(t *testing.T, full int, f func(t *testing.T, w *world, async string)) {
	t.Helper()
	scenario(t, full+1, func(t *testing.T, w *world) {
		w.Config.Backends[full].Role = raidstorage.RoleAsync
		w.Config.RetryMin, w.Config.RetryMax = time.Second, 10*time.Second
		f(t, w, mirrorfixture.Name(full))
	})
}

// status returns the status of the named backend.
func status(t *testing.T, m *raidstorage.Mirror, name string) raidstorage.BackendStatus {
	t.Helper()
	all := m.Status().Backends
	i := slices.IndexFunc(all, func(b raidstorage.BackendStatus) bool { return b.Name == name })
	if i < 0 {
		t.Fatalf("no backend %s", name)
	}
	return all[i]
}

// wantPrefix checks that the log of short is a prefix of the log of long, and returns the
// difference in length.
func (w *world) wantPrefix(short, long string) int {
	w.T.Helper()
	a, b := w.Log(short), w.Log(long)
	for i := range a {
		if i >= len(b) || a[i].TID != b[i].TID || fmt.Sprint(a[i]) != fmt.Sprint(b[i]) {
			w.T.Fatalf("the log of %s is no beginning of that of %s, from %v on", short, long, a[i].TID)
		}
	}
	return len(b) - len(a)
}

func TestAsyncBackendReplicatesButCountsForNoQuorum(t *testing.T) {
	following(t, 2, func(t *testing.T, w *world, async string) {
		m := w.Start()
		if q := m.Settings().WriteQuorum; q != 1 {
			t.Errorf("the default quorum of two full backends and an asynchronous one is %d", q)
		}
		w.Fill(m, 30)
		synctest.Wait()
		w.WantEqual("b1", "b2", async)
		w.WantInSync("b1", "b2")
		b := status(t, m, async)
		last, _ := m.LastTID(t.Context())
		if b.State != raidstorage.StateFollowing || b.LagTransactions != 0 || b.LagBytes != 0 || b.Lag != 0 || b.LastTID != last || b.Role != raidstorage.RoleAsync {
			t.Errorf("the status is %+v", b)
		}
		if c := m.Status().Condition; c != raidstorage.Optimal {
			t.Errorf("the mirror is %v", c)
		}
		if b.Counters.Loads != 0 {
			t.Errorf("%d reads went to it", b.Counters.Loads)
		}
		w.SetDown(true, "b1", "b2", async)
		for _, name := range []string{"b1", "b2"} {
			w.Backend(name).CutOff()
		}
		if _, err := mirrorfixture.Commit(m, 1, "on the asynchronous one alone"); err == nil {
			t.Error("a commit was acknowledged without a full backend")
		}
		w.wantPrefix(async, "b1")
	})
}

// Commits, Verify, Pack, Change and Close do not wait for an asynchronous backend, whichever call
// it hangs in.
func TestHungAsyncBackendBlocksNoOperation(t *testing.T) {
	t.Parallel()
	for _, call := range []storagetest.Call{
		storagetest.CallBegin, storagetest.CallRestore, storagetest.CallVote, storagetest.CallFinish,
		storagetest.CallLastTID, storagetest.CallIterate, storagetest.CallPack, storagetest.CallClose,
	} {
		t.Run(string(call), func(t *testing.T) {
			following(t, 2, func(t *testing.T, w *world, async string) {
				w.Config.Timeouts.Open = 20 * time.Second
				m := w.Start()
				through := w.tree(m)[2]
				synctest.Wait()
				hang := storagetest.Fault{Call: call, Kind: storagetest.HangHard}
				if call == storagetest.CallLastTID || call == storagetest.CallIterate {
					w.OnOpen(func(name string, f *storagetest.FaultyStorage) { f.Inject(hang) })
					w.Backend(async).CutOff() // forces a reopen and a comparison
				} else {
					w.Backend(async).Inject(hang)
				}
				defer w.Heal()
				began := time.Now()
				for i := range 5 {
					w.MustCommit(m, 20, storagetest.Pickled(fmt.Sprint(i)))
				}
				synctest.Wait()
				mustPack(t, m, through)
				report, err := m.Verify(t.Context(), raidstorage.VerifyOptions{})
				if err != nil || !slices.Equal(report.LeftOut, []string{async}) || !slices.Equal(report.Backends, []string{"b1", "b2"}) {
					t.Errorf("Verify: %v, %v compared, without %v", err, report.Backends, report.LeftOut)
				}
				if err := m.SetQuorum(t.Context(), 2, 1); err != nil {
					t.Errorf("SetQuorum: %v", err)
				}
				if took := time.Since(began); took != 0 {
					t.Errorf("commits, a pack, a verification and a change took %v", took)
				}
				if err := m.Remove(t.Context(), async); err != nil {
					t.Errorf("Remove: %v", err)
				}
				if took := time.Since(began); took > 3*w.Config.Timeouts.Open {
					t.Errorf("taking it out took %v", took)
				}
				wantBackends(t, m, "b1", "b2")
				began = time.Now()
				err = m.Close()
				if took := time.Since(began); took > 3*w.Config.Timeouts.Open {
					t.Errorf("Close took %v (%v)", took, err)
				}
			})
		})
	}
}

func TestAMirrorStartsWithoutItsAsyncBackend(t *testing.T) {
	following(t, 2, func(t *testing.T, w *world, async string) {
		w.SetDown(true, async)
		var opens atomic.Int64
		open := w.Config.Backends[2].Open
		w.Config.Backends[2].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			opens.Add(1)
			return open(ctx)
		}
		began := time.Now()
		m := w.Start() // not even the first start waits
		if took := time.Since(began); took != 0 {
			t.Errorf("the start waited %v", took)
		}
		w.Fill(m, 10)
		synctest.Wait()
		b := status(t, m, async)
		if n := opens.Load(); n > 2 {
			t.Errorf("the unreachable async backend was opened %d times without backoff, want at most 2", n)
		}
		if b.State != raidstorage.StateFailed || !strings.Contains(b.Reason, "connection refused") {
			t.Errorf("the async backend is %v (%s), want failed with a refused connection", b.State, b.Reason)
		}
		if s := m.Status(); s.Condition != raidstorage.Optimal || s.Reason != "" {
			t.Errorf("the mirror is %v: %s", s.Condition, s.Reason)
		}
		w.SetDown(false, async)
		w.WaitState(m, async, raidstorage.StateFollowing)
		synctest.Wait()
		w.WantEqual("b1", async)
		if n := len(w.Backend(async).Calls()); n == 0 {
			t.Error("nothing was asked of it")
		}
	})
}

// Replication resumes after a long outage and after a restart, without resending any transaction.
func TestAsyncReplicationResumesWithoutResending(t *testing.T) {
	following(t, 2, func(t *testing.T, w *world, async string) {
		m := w.Start()
		w.Fill(m, 20)
		synctest.Wait()
		w.SetDown(true, async)
		w.Backend(async).CutOff()
		w.Fill(m, 200)
		b := status(t, m, async)
		if b.LagTransactions != 200 || b.LagBytes < 200*40 || b.Lag <= 0 {
			t.Errorf("a backend that is 200 transactions behind reports a lag of %d transactions, %d bytes, %v", b.LagTransactions, b.LagBytes, b.Lag)
		}
		w.SetDown(false, async)
		w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
			if name == async { // replicate for a while, then crash
				f.Inject(storagetest.Fault{Call: storagetest.CallFinish, After: 50, Kind: storagetest.Disconnect,
					Hook: func() { w.SetDown(true, async) }})
			}
		})
		time.Sleep(time.Minute)
		if left := w.wantPrefix(async, "b1"); left == 0 || left >= 200 {
			t.Errorf("%d transactions behind after a short connection", left)
		}
		w.Crash(m)
		w.OnOpen(nil)
		w.SetDown(false, async)
		before := len(w.Log(async))
		m = w.Start()
		w.WaitState(m, async, raidstorage.StateFollowing)
		synctest.Wait()
		w.WantEqual("b1", async)
		sent := 0
		for _, c := range w.Backend(async).Calls() {
			if c.Call == storagetest.CallFinish {
				sent++
			}
		}
		if want := len(w.Log("b1")) - before; sent != want {
			t.Errorf("%d transactions were sent after the restart, %d were missing", sent, want)
		}
	})
}

// Only visible transactions are replicated, so an asynchronous backend never receives an in-doubt
// transaction that may be rolled back.
func TestAsyncBackendReceivesNoInDoubtTransaction(t *testing.T) {
	following(t, 2, func(t *testing.T, w *world, async string) {
		w.Config.WriteQuorum, w.Config.StartQuorum = 2, 1
		m := w.Start()
		w.MustCommit(m, 1, "seen")
		synctest.Wait()
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallFinish, Times: 1})
		w.SetDown(true, "b2")
		w.Register.On(func(raidstorage.Membership) mirrorfixture.RegisterFault { return mirrorfixture.RegisterFails }) // no backend can be removed yet
		w.WantUnknown(m, 1, "in doubt")
		time.Sleep(time.Minute) // resolution and replication are retried
		if got := w.Log("b1"); len(got) != 2 {
			t.Fatalf("b1 has %d transactions, want the one in doubt, too", len(got))
		}
		if got := w.Log(async); len(got) != 1 {
			t.Errorf("%s has %d transactions, and one is in doubt", async, len(got))
		}
		w.Crash(m)
		w.Config.WriteQuorum = 1
		w.SetDown(true, "b1") // only the backend without the transaction returns
		w.SetDown(false, "b2")
		m = w.Start()
		w.MustCommit(m, 1, "instead")
		w.WaitState(m, async, raidstorage.StateFollowing)
		synctest.Wait()
		w.WantEqual("b2", async)
	})
}

// An asynchronous backend with transactions that the mirror lacks is refused and reported.
// Replication resumes after a rollback.
func TestAnAsyncBackendThatDivergedIsRefused(t *testing.T) {
	following(t, 2, func(t *testing.T, w *world, async string) {
		m := w.Start()
		w.Fill(m, 5)
		synctest.Wait()
		w.SetDown(true, async)
		w.Backend(async).CutOff()
		stray := w.MustCommit(w.Disks[2].Another("stranger"), 50, "by somebody else")
		w.MustCommit(m, 1, "meanwhile")
		w.SetDown(false, async)
		time.Sleep(time.Minute)
		b := status(t, m, async)
		if b.State != raidstorage.StateFailed || !strings.Contains(b.Reason, stray.String()) || !strings.Contains(b.Reason, "diverged") {
			t.Errorf("the async backend is %v (%s), want failed with the tid at which it diverged", b.State, b.Reason)
		}
		before := len(w.Backend(async).Calls())
		time.Sleep(time.Hour)
		if after := len(w.Backend(async).Calls()); after != before {
			t.Errorf("the diverged backend received %d more calls, although only an operator can recover it", after-before)
		}
		mirrorfixture.WantErr[*raidstorage.DivergedError](t, "Recover", m.Recover(t.Context(), async))
		if err := m.RecoverWith(t.Context(), async, raidstorage.RecoverOptions{Rollback: true}); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		w.WantEqual("b1", async)
		w.WantInSync("b1", "b2")
	})
}

// A source that fails is removed as after any failed read, and another source takes over. A full
// temporary directory is not blamed on any backend.
func TestAsyncReplicationSwitchesSourcesAfterAFailure(t *testing.T) {
	following(t, 2, func(t *testing.T, w *world, async string) {
		m := w.Start()
		w.Fill(m, 5)
		synctest.Wait()
		w.SetDown(true, async)
		w.Backend(async).CutOff()
		w.Fill(m, 20)
		w.SetDown(false, async)
		w.SetDown(true, "b2")
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallNext, After: 15})
		w.WaitState(m, async, raidstorage.StateFollowing)
		time.Sleep(time.Minute)
		w.WantEqual("b1", async)
		w.WantInSync("b1")
	})
}

func TestSpoolFailureIsNotBlamedOnTheSource(t *testing.T) {
	following(t, 2, func(t *testing.T, w *world, async string) {
		w.Config.TempDir, w.Config.SpoolBytes = t.TempDir()+"/missing", 10
		m := w.Start()
		storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
			return txn.Store(t.Context(), 1, 0, []byte("small"))
		})
		time.Sleep(time.Minute)
		w.WantEqual("b1", "b2", async)
		w.Config.TempDir = t.TempDir()
		large := strings.Repeat("x", 100)
		big := w.Config
		m.Close()
		m = w.Start()
		w.MustCommit(m, 1, large)
		synctest.Wait()
		w.WantEqual("b1", async) // through the temporary file
		m.Close()
		w.SetDown(true, async)
		w.Config = big
		m = w.Start()
		w.MustCommit(m, 1, large)
		m.Close()
		w.SetDown(false, async)
		w.Config.TempDir += "/missing"
		m = w.Start()
		time.Sleep(time.Minute)
		b := status(t, m, async)
		if b.State != raidstorage.StateFollowing || !strings.Contains(b.Reason, "spool") || b.LagTransactions != 1 {
			t.Errorf("the async backend is %v and %d behind (%s), want following and 1 behind with a spool error", b.State, b.LagTransactions, b.Reason)
		}
		w.WantInSync("b1", "b2")
	})
}

// The bandwidth limit applies across transactions and within a single one.
func TestAsyncReplicationHonorsTheBandwidthLimit(t *testing.T) {
	following(t, 2, func(t *testing.T, w *world, async string) {
		w.Config.Backends[2].Bandwidth = 10_000
		m := w.Start()
		synctest.Wait()
		began := time.Now()
		for i := range 20 {
			w.MustCommit(m, raidstorage.OID(i+1), strings.Repeat("x", 10_000))
		}
		for status(t, m, async).LagTransactions > 0 {
			time.Sleep(time.Second / 10)
		}
		if took := time.Since(began).Seconds(); took < 18 || took > 22 {
			t.Errorf("200 kB at 10 kB/s took %v s", took)
		}
		w.WantEqual("b1", async)
		c := m.Settings()
		c.Backends[2].Bandwidth = 100_000
		if err := m.Change(t.Context(), c); err != nil {
			t.Fatal(err)
		}
		began = time.Now()
		storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
			for i := range 100 {
				if err := txn.Store(t.Context(), raidstorage.OID(100+i), 0, []byte(strings.Repeat("y", 100_000))); err != nil {
					return err
				}
			}
			return nil
		})
		for status(t, m, async).LagTransactions > 0 {
			time.Sleep(time.Second / 10)
		}
		// A transaction of 10 MB takes longer than the vote timeout, which is not a fault.
		if took := time.Since(began).Seconds(); took < 95 || took > 110 {
			t.Errorf("10 MB at 100 kB/s took %v s", took)
		}
		if b := status(t, m, async); b.Counters.Faults != 0 {
			t.Errorf("%d faults: %s", b.Counters.Faults, b.Reason)
		}
	})
}

// A disabled asynchronous backend stays disabled, even across a restart, until it is recovered.
func TestDisabledAsyncBackendDoesNotReplicate(t *testing.T) {
	following(t, 2, func(t *testing.T, w *world, async string) {
		m := w.Start()
		w.Fill(m, 5)
		synctest.Wait()
		if err := m.Disable(t.Context(), async, "moved"); err != nil {
			t.Fatal(err)
		}
		w.MustCommit(m, 1, "without it")
		m.Close()
		m = w.Start()
		time.Sleep(time.Hour)
		if left := w.wantPrefix(async, "b1"); left != 1 {
			t.Errorf("the disabled backend lacks %d transactions, want 1", left)
		}
		if s, _ := mirrorfixture.State(m, async); s != raidstorage.StateDisabled {
			t.Errorf("the async backend is %v after a restart, want disabled", s)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := m.Recover(ctx, async); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		w.WantEqual("b1", async)
		if r := w.Record(); len(r.Disabled) > 0 || slices.Contains(r.InSync, async) {
			t.Errorf("the record is %+v", r)
		}
	})
}
