package mirrortests

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// inFlightTxn is a transaction whose finish is in progress.
type inFlightTxn struct {
	vote raidstorage.Vote
	tid  raidstorage.TID
	err  error
	took time.Duration
	done chan struct{}
}

// ended reports whether Finish has returned.
func (f *inFlightTxn) ended() bool {
	select {
	case <-f.done:
		return true
	default:
		return false
	}
}

// voteFor votes on a transaction that changes oid from serial.
func voteFor(t *testing.T, m raidstorage.Storage, oid raidstorage.OID, serial raidstorage.TID, data string) (raidstorage.Txn, raidstorage.Vote) {
	t.Helper()
	txn, err := m.Begin(t.Context(), raidstorage.Meta{Description: []byte(data)})
	if err == nil {
		err = txn.Store(t.Context(), oid, serial, []byte(data))
	}
	if err != nil {
		t.Fatal(err)
	}
	vote, err := txn.Vote(t.Context())
	if err != nil {
		t.Fatalf("vote on %q: %v", data, err)
	}
	return txn, vote
}

// finishing calls Finish in the background.
func finishing(txn raidstorage.Txn, vote raidstorage.Vote) *inFlightTxn {
	f := &inFlightTxn{vote: vote, done: make(chan struct{})}
	start := time.Now()
	go func() {
		f.tid, f.err = txn.Finish(context.Background())
		f.took = time.Since(start)
		close(f.done)
	}()
	synctest.Wait()
	return f
}

// finishInBackground votes on a transaction that creates oid, and finishes it in the background.
func finishInBackground(t *testing.T, m raidstorage.Storage, oid raidstorage.OID, data string) *inFlightTxn {
	t.Helper()
	return finishing(voteFor(t, m, oid, 0, data))
}

func hang(call storagetest.Call) storagetest.Fault {
	return storagetest.Fault{Call: call, Kind: storagetest.Hang}
}

func once(f storagetest.Fault) storagetest.Fault {
	f.Times = 1
	return f
}

func isUnknown(err error) bool {
	_, ok := errors.AsType[*raidstorage.OutcomeUnknownError](err)
	return ok
}

// Later transactions vote while a finish is in flight. Nothing becomes visible or is announced
// before that finish completes, and all transactions complete in order (rules C1, L2 and R1).
//
// Without rule L2: T2 is acknowledged and T1 is lost, so T2 is based on a state that never existed.
func TestTheNextVoteDoesNotWaitForTheDisk(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		first := w.MustCommit(m, 1, "a")
		w.Backend("b2").Inject(once(hang(storagetest.CallAwait)))
		t1 := finishing(voteFor(t, m, 1, first, "b")) // b2 has it, but does not confirm that it is durable
		t2 := finishInBackground(t, m, 2, "c")
		txn3, vote3 := voteFor(t, m, 3, 0, "d")
		if t1.ended() || t2.ended() {
			t.Fatal("acknowledged before a backend in sync has it on its disk, or before an earlier one")
		}
		mirrorfixture.WantData(t, m, 1, "a")
		mirrorfixture.WantData(t, m, 2, "")
		rev, err := m.LoadBefore(t.Context(), 1, raidstorage.MaxTID)
		if err != nil || rev.Next != 0 {
			t.Errorf("what is current ends with %v (%v)", rev.Next, err)
		}
		seen := make(chan raidstorage.TID, 1)
		go func() {
			last, _ := m.LastTID(context.Background())
			seen <- last
		}()
		synctest.Wait()
		if len(seen) > 0 {
			t.Error("LastTID answers while a voted transaction holds the commit lock and others are before it")
		}
		w.Backend("b2").Release()
		<-t1.done
		<-t2.done
		if t1.err != nil || t2.err != nil || t1.tid >= t2.tid || t2.vote.Last != t1.tid || vote3.Last != t2.tid {
			t.Errorf("got %v, %v, %v, %v after %v; the third vote is after %v", t1.tid, t1.err, t2.tid, t2.err, t2.vote.Last, vote3.Last)
		}
		if last := <-seen; last != vote3.Last {
			t.Errorf("LastTID is %v, the voted transaction's last %v", last, vote3.Last)
		}
		if err := txn3.Abort(t.Context()); err != nil {
			t.Fatal(err)
		}
		w.MustCommit(m, 3, "e")
		mirrorfixture.WantData(t, m, 1, "b")
		mirrorfixture.WantData(t, m, 2, "c")
		if n := len(w.WantEqual("b1", "b2")); n != 4 {
			t.Errorf("%d transactions, want 4", n)
		}
	})
}

// A conflict with a transaction in flight is returned only when that transaction is visible (rule
// L7).
//
// Without rule L7: A client gets a conflict with a revision that it cannot load.
func TestConflictWaitsUntilTheConflictingTransactionIsVisible(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		first := w.MustCommit(m, 1, "a")
		w.Backend("b2").Inject(once(hang(storagetest.CallAwait)))
		t1 := finishing(voteFor(t, m, 1, first, "b"))
		var conflict error
		done := make(chan struct{})
		go func() {
			defer close(done)
			txn, _ := m.Begin(context.Background(), raidstorage.Meta{})
			_ = txn.Store(context.Background(), 1, first, []byte("c")) // Vote returns the error
			_, conflict = txn.Vote(context.Background())
		}()
		synctest.Wait()
		select {
		case <-done:
			t.Fatalf("the vote answers %v before what it is about is visible", conflict)
		default:
		}
		w.Backend("b2").Release()
		<-done
		<-t1.done
		if c, ok := errors.AsType[*raidstorage.ConflictError](conflict); !ok || c.Committed != t1.tid || c.Read != first {
			t.Errorf("got %v, want a conflict with %v", conflict, t1.tid)
		}
		w.WantInSync("b1", "b2")
		mirrorfixture.WantData(t, m, 1, "b")
		w.MustCommit(m, 1, "d")
	})
}

// Other operations that need the commit slot wait until no transaction is in flight (rule L6).
//
// Without rule L6: A backend joins with the visible state while T1 is in flight, and receives T2
// without T1.
func TestCommitLockWaitsForTransactionsInFlight(t *testing.T) {
	t.Parallel()
	for what, f := range map[string]func(w *world, m *raidstorage.Mirror) error{
		"Disable": func(_ *world, m *raidstorage.Mirror) error { return m.Disable(context.Background(), "b3", "test") },
		"Close":   func(_ *world, m *raidstorage.Mirror) error { return m.Close() },
		"an undo": func(_ *world, m *raidstorage.Mirror) error {
			last := m.Status().LastTID
			txn, err := m.Begin(context.Background(), raidstorage.Meta{})
			if err == nil {
				err = raidstorage.Undo(context.Background(), txn, last)
			}
			if err == nil {
				_, err = txn.Vote(context.Background())
			}
			return errors.Join(err, txn.Abort(context.Background()))
		},
		"a recovery": func(w *world, m *raidstorage.Mirror) error {
			return m.RecoverWith(context.Background(), "b4", raidstorage.RecoverOptions{})
		},
	} {
		t.Run(what, func(t *testing.T) {
			scenario(t, 4, func(t *testing.T, w *world) {
				w.Config.WriteQuorum = 2
				m := w.Start()
				w.MustCommit(m, 9, "x")
				if err := m.Disable(t.Context(), "b4", "test"); err != nil {
					t.Fatal(err)
				}
				b2 := w.Backend("b2")
				b2.Inject(once(hang(storagetest.CallAwait)))
				t1, t2 := finishInBackground(t, m, 1, "a"), finishInBackground(t, m, 2, "b")
				done := make(chan error, 1)
				go func() { done <- f(w, m) }()
				synctest.Wait()
				if len(done) > 0 {
					t.Errorf("the operation did not wait for the transactions in flight (%v)", <-done)
					done <- nil
				}
				b2.Release()
				if err := <-done; err != nil {
					t.Error(err)
				}
				if <-t1.done; t1.err != nil {
					t.Error(t1.err)
				}
				if <-t2.done; t2.err != nil {
					t.Error(t2.err)
				}
				w.WantEqual("b1", "b2")
				if what == "a recovery" {
					w.WantInSync("b1", "b2", "b3", "b4")
					w.WantEqual("b1", "b4")
				}
			})
		})
	}
}

// The number of transactions in flight never exceeds the pipeline depth (rule L5).
func TestTheDepthIsBounded(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		b2 := w.Backend("b2")
		b2.Inject(hang(storagetest.CallAwait))
		var wg sync.WaitGroup
		for i := range 2 * limits.PipelineDepth {
			wg.Go(func() {
				if _, err := mirrorfixture.Commit(m, raidstorage.OID(1+i), fmt.Sprint(i)); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		started := 0
		for _, c := range b2.Calls() {
			if c.Call == storagetest.CallFinish && c.Done {
				started++
			}
		}
		if started != limits.PipelineDepth {
			t.Errorf("%d are in flight, want %d", started, limits.PipelineDepth)
		}
		b2.Clear()
		b2.Release()
		wg.Wait()
		if n := len(w.WantEqual("b1", "b2")); n != 2*limits.PipelineDepth {
			t.Errorf("%d transactions", n)
		}
	})
}

// If one backend does not support pipelined finishes, commits run one at a time.
func TestCommitsGoOneAtATimeWithAnyOtherBackend(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		inner := w.Config.Backends[1].Open
		w.Config.Backends[1].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := inner(ctx)
			return mirrorfixture.Plain{Storage: s}, err
		}
		m := w.Start()
		b2 := w.Backend("b2")
		b2.Inject(once(hang(storagetest.CallFinish)))
		t1 := finishInBackground(t, m, 1, "a")
		voted := make(chan struct{})
		go func() {
			defer close(voted)
			if _, err := mirrorfixture.Commit(m, 2, "b"); err != nil {
				t.Error(err)
			}
		}()
		synctest.Wait()
		for _, c := range w.Backend("b1").Calls() {
			if c.Call == storagetest.CallAwait {
				t.Error("a finish was started, and is waited for")
			}
		}
		if n := count(b2, storagetest.CallVote); n != 2 { // including one vote at startup
			t.Errorf("%d votes while a finish is in progress", n)
		}
		b2.Release()
		<-voted
		if <-t1.done; t1.err != nil {
			t.Error(t1.err)
		}
		if n := len(w.WantEqual("b1", "b2")); n != 2 {
			t.Errorf("%d transactions, want 2", n)
		}
	})
}

// As documented, a caller that canceled a finish can learn its outcome after an empty vote, which
// waits until no transaction is in flight.
func TestEmptyVoteWaitsForACanceledFinish(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		txn, _ := voteFor(t, m, 1, 0, "a")
		w.Backend("b2").Inject(once(hang(storagetest.CallAwait)))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := txn.Finish(ctx)
		unknown := mirrorfixture.WantErr[*raidstorage.OutcomeUnknownError](t, "Finish", err)
		found := make(chan error, 1)
		go func() {
			look, err := m.Begin(context.Background(), raidstorage.Meta{})
			if err == nil {
				_, err = look.Vote(context.Background())
				err = errors.Join(err, look.Abort(context.Background()))
			}
			if err == nil {
				_, err = raidstorage.LoadSerial(context.Background(), m, 1, unknown.TID)
			}
			found <- err
		}()
		synctest.Wait()
		w.Backend("b2").Release()
		if err := <-found; err != nil {
			t.Errorf("the in-doubt transaction committed, but looking it up after an empty vote failed: %v", err)
		}
	})
}
