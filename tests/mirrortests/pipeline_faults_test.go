package mirrortests

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A transaction behind an in-doubt one is also in doubt if its finish has started, and is aborted
// otherwise (rules L3 and C6).
//
// Without rule C6: T1 is on B2 only, and T2 commits on both. The logs diverge.
//
// Without rule L3: B1 appends T2 after T1, and B2 appends it without T1.
func TestTransactionBehindAnInDoubtOneIsInDoubtOrAborted(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.WriteQuorum, w.Config.StartQuorum = 1, 1
		m := w.Start()
		var news []raidstorage.TID
		m.Subscribe(func(inv raidstorage.Invalidation) { news = append(news, inv.TID) })
		w.Backend("b2").Inject(once(storagetest.Fault{Call: storagetest.CallAwait, Delay: time.Second}))
		w.Register.On(func(raidstorage.Membership) mirrorfixture.RegisterFault { return mirrorfixture.RegisterFails })
		t1, t2 := finishInBackground(t, m, 1, "a"), finishInBackground(t, m, 2, "b")
		txn3, vote3 := voteFor(t, m, 3, 0, "c")
		<-t1.done
		w.Register.On(nil)
		<-t2.done
		if !isUnknown(t1.err) || !isUnknown(t2.err) {
			t.Errorf("got %v and %v, want unknown outcomes", t1.err, t2.err)
		}
		mirrorfixture.WantData(t, m, 1, "")
		mirrorfixture.WantData(t, m, 2, "")
		t3 := finishing(txn3, vote3)
		<-t3.done
		if _, ok := errors.AsType[*raidstorage.UnavailableError](t3.err); !ok || isUnknown(t3.err) {
			t.Errorf("got %v, want *UnavailableError: it was not started", t3.err)
		}
		w.MustCommit(m, 4, "d")
		mirrorfixture.WantData(t, m, 1, "a")
		mirrorfixture.WantData(t, m, 2, "b")
		mirrorfixture.WantData(t, m, 3, "")
		if len(news) != 2 || news[0] >= news[1] {
			t.Errorf("got invalidations for %v, want the two in-doubt transactions in order", news)
		}
	})
}

// A backend that was removed during one transaction does not count for the next (rule L4).
//
// Without rule L4: A commit is acknowledged with one replica in I, although W is two.
func TestDroppedBackendDoesNotCountForTheNextTransaction(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.WriteQuorum = 2
		m := w.Start()
		fail := storagetest.Fault{Call: storagetest.CallAwait, Delay: time.Second, Times: 1} // both are in flight by then
		w.Backend("b2").Inject(fail)
		fail.After = 1
		w.Backend("b3").Inject(fail)
		one, two := finishInBackground(t, m, 1, "a"), finishInBackground(t, m, 2, "b")
		<-one.done
		<-two.done
		if one.err != nil {
			t.Errorf("the first one: %v", one.err)
		}
		if !isUnknown(two.err) {
			t.Errorf("the second one got %v: b1 alone has it, b3 failed, b2 is out of the record", two.err)
		}
	})
}

// A backend that leaves while a later transaction votes does not receive that transaction, and the
// record lists no other tids that it may hold (rule L4).
func TestAVoteDuringWhichABackendLeavesIsRepeated(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "a")
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallAwait, Delay: time.Second, Times: 1})
		t1 := finishInBackground(t, m, 2, "b")
		slow := storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Observe, Delay: 2 * time.Second, Times: 1}
		w.Backend("b1").Inject(slow)
		w.Backend("b2").Inject(slow)
		last := w.MustCommit(m, 3, "c")
		if <-t1.done; t1.err != nil {
			t.Error(t1.err)
		}
		w.WantInSync("b1")
		record, err := w.Register.Stored.Load(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if log := w.Log("b2"); log[len(log)-1].TID > record.Left["b2"] || record.Left["b2"] >= last {
			t.Errorf("b2 has %v, and may have transactions up to %v; the one that it got no more is %v", log[len(log)-1].TID, record.Left["b2"], last)
		}
	})
}

// The vote is repeated even if the backend has agreed before it left, so that its entry in the record and
// the later transaction have no tid in common.
func TestUnanimousVoteIsRepeatedIfAVoterHasLeft(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "a")
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallAwait, Delay: time.Second, Times: 1})
		earlier := finishInBackground(t, m, 2, "b")
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Observe, Delay: 2 * time.Second, Times: 1})
		later := w.MustCommit(m, 3, "c")
		<-earlier.done
		record, err := w.Register.Stored.Load(t.Context())
		if err := errors.Join(earlier.err, err); err != nil {
			t.Fatal(err)
		}
		w.WantInSync("b1")
		log := w.Log("b2")
		if has, bound := log[len(log)-1].TID, record.Left["b2"]; has > bound || bound >= later {
			t.Errorf("b2 ends at %v and its entry at %v, want both before the later transaction %v", has, bound, later)
		}
	})
}

// A backend that failed a read leaves the in-sync set before any transaction is acknowledged
// without it, even one that votes behind others in flight (rule L4).
func TestPipelinedVoteRemovesASuspectBeforeAcknowledging(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		first := w.MustCommit(m, 1, "a")
		w.Backend("b1").Inject(once(hang(storagetest.CallAwait)))
		t1 := finishing(voteFor(t, m, 1, first, "b"))
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallLoad})
		for range 2 { // round robin: one of two reads goes to b2
			mirrorfixture.WantData(t, m, 1, "a")
		}
		var inSync []string
		var logged int
		acknowledged := make(chan error)
		go func() {
			_, err := mirrorfixture.Commit(m, 2, "c")
			record, _ := w.Register.Stored.Load(context.Background())
			inSync, logged = record.InSync, len(w.Log("b2"))
			acknowledged <- err
		}()
		synctest.Wait()
		w.Backend("b1").Release()
		if err := <-acknowledged; err != nil {
			t.Fatal(err)
		}
		if slices.Contains(inSync, "b2") && logged < 3 {
			t.Errorf("acknowledged with in sync = %v, and b2 has %d transactions", inSync, logged)
		}
		if <-t1.done; t1.err != nil {
			t.Error(t1.err)
		}
	})
}

// Resolution rolls all transactions that were in flight forward, in order (rule L5).
//
// Without rule L5: Only the last transaction in flight is copied, and the logs diverge.
func TestAllTransactionsInFlightAreRolledForward(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cfg := raidstorage.Config{Membership: &mirrorfixture.Register{}, WriteQuorum: 2, StartQuorum: 2, RetryMin: time.Second}
		disks := []*mirrorfixture.Disk{mirrorfixture.NewDisk("b1", 1), mirrorfixture.NewDisk("b2", 2)}
		for _, d := range disks {
			cfg.Backends = append(cfg.Backends, raidstorage.Backend{Name: d.Name, Open: d.Open})
		}
		m := mirrorfixture.Open(t, cfg)
		var news []raidstorage.TID
		m.Subscribe(func(inv raidstorage.Invalidation) { news = append(news, inv.TID) })
		if _, err := mirrorfixture.Commit(m, 9, "x"); err != nil {
			t.Fatal(err)
		}
		disks[1].Inject(func(next *mirrorfixture.DiskFaults) {
			next.SlowSync, next.FailSync, next.KeepNothing = time.Second, true, true
		})
		flights := []*inFlightTxn{finishInBackground(t, m, 1, "a"), finishInBackground(t, m, 2, "b"), finishInBackground(t, m, 3, "c")}
		for _, f := range flights {
			if <-f.done; !isUnknown(f.err) {
				t.Errorf("got %v, want an unknown outcome: b2 has lost it", f.err)
			}
		}
		time.Sleep(time.Minute) // simulated time; b2 is reopened
		if _, err := mirrorfixture.Commit(m, 4, "d"); err != nil {
			t.Fatal(err)
		}
		for i, want := range []string{"a", "b", "c", "d"} {
			mirrorfixture.WantData(t, m, raidstorage.OID(1+i), want)
		}
		first, second := disks[0].TIDs(), disks[1].TIDs()
		if len(first) != 5 || !slices.Equal(first, second) {
			t.Errorf("the logs are %v and %v", first, second)
		}
		if !slices.Equal(news, first[1:4]) {
			t.Errorf("got invalidations for %v, want %v", news, first[1:4])
		}
		if opened, _ := disks[1].Counts(); opened != 2 {
			t.Errorf("b2 was opened %d times", opened)
		}
	})
}

// A hanging backend costs all transactions in flight a single timeout, and a transaction that has
// voted behind them does not delay them (rule C5).
func TestTransactionsInFlightShareTheDeadline(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		b2 := w.Backend("b2")
		b2.Inject(storagetest.Fault{Call: storagetest.CallAwait, Kind: storagetest.HangHard})
		t1, t2, t3 := finishInBackground(t, m, 1, "a"), finishInBackground(t, m, 2, "b"), finishInBackground(t, m, 3, "c")
		txn4, vote4 := voteFor(t, m, 4, 0, "d")
		for _, f := range []*inFlightTxn{t1, t2, t3} {
			if <-f.done; f.err != nil || f.took.Round(time.Second) != limits.Silence {
				t.Errorf("%v after %v, want an acknowledgement after %v", f.err, f.took, limits.Silence)
			}
		}
		w.WantInSync("b1")
		b2.Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.HangHard})
		t4 := finishing(txn4, vote4)
		start := time.Now()
		w.MustCommit(m, 5, "e") // does not wait for b2 to start the finish
		if took := time.Since(start); took > mirrorfixture.FinishTimeout {
			t.Errorf("a commit took %v because of a backend that is out already", took)
		}
		if <-t4.done; t4.err != nil {
			t.Errorf("the one that had voted: %v", t4.err)
		}
		b2.Clear()
		b2.Release()
	})
}
