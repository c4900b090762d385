package mirrortests

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestIterationContinuesOnAnotherBackend(t *testing.T) {
	t.Parallel()
	for _, after := range []int{0, 1, 3, 5, 8} {
		t.Run(fmt.Sprint("a failure after ", after, " steps"), func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.Config.ReadPolicy = raidstorage.PrimaryFirst
				m := w.Start()
				for i := range 10 {
					w.MustCommit(m, raidstorage.OID(i), "x")
				}
				want := w.Log("b2")
				w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallNext, After: after, Times: 1})
				got, err := storagetest.Log(t.Context(), m)
				if err != nil || len(got) != len(want) {
					t.Errorf("%d transactions of %d, error %v", len(got), len(want), err)
				}
				if w.Backend("b1").Fired() != 1 {
					t.Error("the fault did not fire")
				}
				w.WaitState(m, "b1", raidstorage.StateFailed)
			})
		})
	}
}

func TestLogsAreReadFromANearBackend(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.Backends[1].Near = true
		m := w.Start()
		w.Fill(m, 10)
		for _, name := range []string{"b1", "b3"} { // reads from these backends fail
			w.Backend(name).Inject(storagetest.Fault{Call: storagetest.CallNext, Times: 1})
		}
		for range 4 {
			if got, err := storagetest.Log(t.Context(), m); err != nil || len(got) != 10 {
				t.Fatalf("%d transactions, error %v", len(got), err)
			}
		}
		if fired := w.Backend("b1").Fired() + w.Backend("b3").Fired(); fired != 0 {
			t.Errorf("others were asked %d times", fired)
		}
	})
}

// A single failure of the last backend is returned to the reader, even if the iteration started
// with two backends. The mirror keeps working.
func TestFailedIterationDoesNotDropTheLastBackend(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.ReadPolicy = raidstorage.PrimaryFirst
		w.Config.WriteQuorum, w.Config.StartQuorum = 1, 1
		m := w.Start()
		w.Fill(m, 5)
		var last error
		first := true
		for _, err := range m.Iterate(t.Context(), 1, raidstorage.MaxTID) {
			if last = err; err != nil || !first {
				break
			}
			first = false
			w.lose(m, "b2")
			w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallNext, Times: 1})
		}
		if last == nil {
			t.Error("the failed iteration returned no error")
		}
		w.WantInSync("b1")
		if s := m.Status().Backends[0]; s.State != raidstorage.StateInSync {
			t.Errorf("b1 is %v: %s", s.State, s.Reason)
		}
		w.MustCommit(m, 1, "goes on")
	})
}

// The read timeout applies to each backend call, not to the whole log or to the caller's processing
// of each transaction.
func TestSlowUndoLogFilterDropsNoBackend(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		for range 3 {
			w.MustCommit(m, 1, "x")
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour) // simulated time
		defer cancel()
		infos, err := m.UndoLog(ctx, 0, 100, func(raidstorage.TxnInfo) bool {
			<-time.After(6 * time.Second)
			return true
		})
		if err != nil || len(infos) != 3 {
			t.Errorf("got %d transactions of 3, error %v", len(infos), err)
		}
		synctest.Wait()
		w.WantInSync("b1", "b2", "b3")
	})
}

func TestHistoryWithTheMaximumLimitIsComplete(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "x")
		w.MustCommit(m, 1, "y")
		infos, err := m.History(t.Context(), 1, math.MaxInt)
		if err != nil || len(infos) != 2 {
			t.Errorf("got %d transactions of 2, error %v", len(infos), err)
		}
	})
}

// A history is not shortened because one backend already shows transactions that are in flight
// (rule R1).
func TestHistoryIsCompleteWithTransactionsInFlight(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.ReadPolicy = raidstorage.PrimaryFirst
		m := w.Start()
		first := w.MustCommit(m, 1, "a")
		second := w.MustCommit(m, 1, "b")
		w.Backend("b2").Inject(once(hang(storagetest.CallAwait)))
		t1 := finishing(voteFor(t, m, 1, second, "c"))
		var later []*inFlightTxn
		for range 3 {
			last := w.Log("b1")
			later = append(later, finishing(voteFor(t, m, 1, last[len(last)-1].TID, "later")))
		}
		for limit, want := range map[int][]raidstorage.TID{1: {second}, 2: {second, first}, 3: {second, first}} {
			infos, err := m.History(t.Context(), 1, limit)
			if err != nil || len(infos) != len(want) {
				t.Errorf("limit %d: %v, %v; want %v", limit, infos, err, want)
				continue
			}
			for i, tid := range want {
				if infos[i].TID != tid {
					t.Errorf("limit %d: entry %d is %v, want %v", limit, i, infos[i].TID, tid)
				}
			}
		}
		w.Backend("b2").Release()
		<-t1.done
		for _, f := range later {
			if <-f.done; f.err != nil {
				t.Error(f.err)
			}
		}
	})
}

// currentRecords returns everything that CurrentRecords yields, including blobs.
func currentRecords(t *testing.T, s raidstorage.RecordIterator) (all []storagetest.LogRecord) {
	t.Helper()
	for r, err := range s.CurrentRecords(t.Context(), 0) {
		if err != nil {
			t.Errorf("current records: %v", err)
			break
		}
		out := storagetest.LogRecord{OID: r.OID, TID: r.TID, Data: string(r.Data), DataTID: r.DataTID, HasBlob: r.OpenBlob != nil}
		if out.HasBlob {
			blob, err := r.OpenBlob(t.Context())
			if err != nil {
				t.Errorf("open the blob of %v: %v", r.OID, err)
				continue
			}
			content, err := io.ReadAll(blob)
			if err := errors.Join(err, blob.Close()); err != nil {
				t.Errorf("read the blob of %v: %v", r.OID, err)
			}
			out.Blob = string(content)
		}
		all = append(all, out)
	}
	return all
}

// A transaction is finished on one backend but not acknowledged. The revision that it replaces is
// still yielded with its blob (rule R1).
func TestCurrentRecordsHaveTheirBlobsUnderAnUnacknowledgedTransaction(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.ReadPolicy = raidstorage.PrimaryFirst
		m := w.Start()
		blob := func(content string) func(raidstorage.Txn) error {
			return func(txn raidstorage.Txn) error {
				return raidstorage.StoreBlob(t.Context(), txn, 1, w.Serial(m, 1), []byte("record of "+content), strings.NewReader(content))
			}
		}
		storagetest.Transact(t, m, raidstorage.Meta{}, blob("old blob"))
		w.MustCommit(m, 2, "one")
		undone := w.MustCommit(m, 2, "two")
		storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
			return raidstorage.Undo(t.Context(), txn, undone)
		})
		before := currentRecords(t, m)
		if diff := cmp.Diff(currentRecords(t, w.Disks[0]), before); diff != "" || len(before) != 2 || before[1].DataTID == 0 {
			t.Errorf("a mirror yields other records than its backend (-backend +mirror):\n%s", diff)
		}
		b2 := w.Backend("b2")
		finishes := count(b2, storagetest.CallFinish)
		b2.Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Hang, Times: 1})
		done := make(chan struct{})
		go func() {
			defer close(done)
			storagetest.Transact(t, m, raidstorage.Meta{}, blob("new blob"))
		}()
		if err := b2.WaitFor(t.Context(), storagetest.CallFinish, finishes+1); err != nil {
			t.Fatal(err)
		}
		synctest.Wait() // b1 has finished
		if diff := cmp.Diff(before, currentRecords(t, m)); diff != "" {
			t.Errorf("records changed before the acknowledgement (-want +got):\n%s", diff)
		}
		b2.Release()
		<-done
		if after := currentRecords(t, m); len(after) != 2 || after[0].Blob != "new blob" {
			t.Errorf("after the acknowledgement: %+v", after)
		}
	})
}

// While a transaction is being finished, the previous records remain current, including their blobs
// (rule R1).
func TestCurrentRecordsStayCompleteWhileATransactionFinishes(t *testing.T) {
	t.Parallel()
	for _, what := range []string{"replaced", "deleted"} {
		t.Run(what, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.Config.ReadPolicy = raidstorage.PrimaryFirst
				m := w.Start()
				storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
					return raidstorage.StoreBlob(t.Context(), txn, 1, 0, []byte("record"), strings.NewReader("old blob"))
				})
				w.MustCommit(m, 2, "one")
				undone := w.MustCommit(m, 2, "two")
				storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
					return raidstorage.Undo(t.Context(), txn, undone)
				})
				before := currentRecords(t, m)
				b2 := w.Backend("b2")
				n := count(b2, storagetest.CallFinish)
				b2.Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Hang, Times: 1})
				done := make(chan struct{})
				go func() {
					defer close(done)
					storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
						for _, oid := range []raidstorage.OID{1, 2} {
							var err error
							if what == "deleted" {
								err = txn.Delete(t.Context(), oid, w.Serial(m, oid))
							} else {
								err = txn.Store(t.Context(), oid, w.Serial(m, oid), []byte("new"))
							}
							if err != nil {
								return err
							}
						}
						return nil
					})
				}()
				b2.WaitFor(t.Context(), storagetest.CallFinish, n+1)
				synctest.Wait()
				if diff := cmp.Diff(before, currentRecords(t, m)); diff != "" {
					t.Errorf("(-want +got):\n%s", diff)
				}
				b2.Release()
				<-done
			})
		})
	}
}

// CurrentRecords yields every object that existed when it started, even if the object is deleted
// after the call to the backend or after the first record.
func TestCurrentRecordsStayCompleteWhileObjectsAreDeleted(t *testing.T) {
	t.Parallel()
	for _, gone := range [][]raidstorage.OID{{1}, {3}, {5}, {2, 3}, {4, 5}, {1, 2, 3, 4, 5}} {
		for _, first := range []bool{true, false} {
			t.Run(fmt.Sprint(gone, first), func(t *testing.T) {
				scenario(t, 2, func(t *testing.T, w *world) {
					w.Config.ReadPolicy = raidstorage.PrimaryFirst
					m := w.Start()
					for _, oid := range []raidstorage.OID{1, 2, 3, 4, 5} {
						w.MustCommit(m, oid, fmt.Sprint("object ", oid))
					}
					remove := sync.OnceFunc(func() {
						storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) (err error) {
							for _, oid := range gone {
								err = errors.Join(err, txn.Delete(t.Context(), oid, w.Serial(m, oid)))
							}
							return errors.Join(err, txn.Store(t.Context(), 9, 0, []byte("new")))
						})
					})
					if first {
						w.observe("b1", storagetest.CallCurrentRecords, remove)
					}
					var got []string
					for r, err := range m.CurrentRecords(t.Context(), 0) {
						got = append(got, fmt.Sprintf("%v %s %v", r.OID, r.Data, err))
						remove()
					}
					var want []string
					for oid := raidstorage.OID(1); oid <= 5; oid++ {
						want = append(want, fmt.Sprintf("%v object %v <nil>", oid, oid))
					}
					if diff := cmp.Diff(want, got); diff != "" {
						t.Errorf("(-want +got):\n%s", diff)
					}
					if n := len(currentRecords(t, m)); n != 6-len(gone) {
						t.Errorf("later there are %d", n)
					}
				})
			})
		}
	}
}

// When another backend takes over the iteration, it uses the same snapshot.
func TestCurrentRecordsOfOneSnapshotFromTwoBackends(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.ReadPolicy = raidstorage.PrimaryFirst
		m := w.Start()
		for _, oid := range []raidstorage.OID{1, 2, 3, 4} {
			w.MustCommit(m, oid, fmt.Sprint("object ", oid))
		}
		before := currentRecords(t, m)
		fail := sync.OnceFunc(func() {
			storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
				return errors.Join(txn.Delete(t.Context(), 3, w.Serial(m, 3)), txn.Store(t.Context(), 4, w.Serial(m, 4), []byte("new")))
			})
			w.Backend("b1").CutOff()
		})
		var got []raidstorage.TID
		for r, err := range m.CurrentRecords(t.Context(), 0) {
			if err != nil {
				t.Fatal(err)
			}
			got = append(got, r.TID)
			fail()
		}
		var want []raidstorage.TID
		for _, r := range before {
			want = append(want, r.TID)
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("(-want +got):\n%s", diff)
		}
	})
}

// A live server that is late with one reply stays in sync, and the iteration continues on another
// backend.
func TestIterationContinuesElsewhereWhileAServerIsBusy(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.ReadPolicy = raidstorage.PrimaryFirst
		open := w.Config.Backends[0].Open
		w.Config.Backends[0].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := open(ctx)
			return server{s, func() bool { return false }}, err
		}
		m := w.Start()
		for i := range 10 {
			w.MustCommit(m, raidstorage.OID(i), "x")
		}
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallNext, After: 3, Times: 1, Err: &raidstorage.LateError{After: time.Second}})
		if log, err := storagetest.Log(t.Context(), m); err != nil || len(log) != 10 {
			t.Errorf("%d transactions of 10, error %v", len(log), err)
		}
		w.WantInSync("b1", "b2")
	})
}

// torn is a storage that fails once after the first record of a transaction.
type torn struct {
	raidstorage.Storage
	before func() // called before the failure; nil disables the failure
}

func (s *torn) Iterate(ctx context.Context, from, through raidstorage.TID) iter.Seq2[*raidstorage.Transaction, error] {
	return func(yield func(*raidstorage.Transaction, error) bool) {
		for txn, err := range s.Storage.Iterate(ctx, from, through) {
			if err == nil && s.before != nil {
				txn.Records = s.tear(txn.Records)
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}

func (s *torn) tear(records iter.Seq2[raidstorage.Record, error]) iter.Seq2[raidstorage.Record, error] {
	return func(yield func(raidstorage.Record, error) bool) {
		for r, err := range records {
			if !yield(r, err) {
				return
			}
			if s.before == nil {
				continue
			}
			s.before()
			s.before = nil
			yield(raidstorage.Record{}, errors.New("the disk is gone"))
			return
		}
	}
}

// A backend that a pack has reached meanwhile may lack any of the remaining records.
func TestRecordsDoNotResumeOnABackendThatWasPackedMeanwhile(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.ReadPolicy = raidstorage.PrimaryFirst
		b1 := &torn{}
		w.Config.Backends[0].Open = func(context.Context) (raidstorage.Storage, error) {
			b1.Storage = w.Disks[0].Another("b1")
			return b1, nil
		}
		m := w.Start()
		storagetest.Commit(t, m, map[raidstorage.OID]string{1: "old", 2: "current"})
		last := w.MustCommit(m, 1, "new")
		b1.before = func() {
			if err := w.Disks[1].Pack(t.Context(), raidstorage.PackOptions{Through: last}); err != nil {
				t.Error(err)
			}
		}
		log, err := storagetest.Log(t.Context(), m)
		if !errors.Is(err, loadhint.ErrPacked) {
			t.Errorf("the log is %v, %v", log, err)
		}
	})
}

// reversed has the records of each transaction in the opposite order, as after a round trip through RelStorage.
type reversed struct{ raidstorage.Storage }

func (s reversed) Iterate(ctx context.Context, from, through raidstorage.TID) iter.Seq2[*raidstorage.Transaction, error] {
	return func(yield func(*raidstorage.Transaction, error) bool) {
		for txn, err := range s.Storage.Iterate(ctx, from, through) {
			if err == nil {
				txn.Records = backward(txn.Records)
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}

func backward(records iter.Seq2[raidstorage.Record, error]) iter.Seq2[raidstorage.Record, error] {
	return func(yield func(raidstorage.Record, error) bool) {
		var all []raidstorage.Record
		for r, err := range records {
			if err != nil {
				yield(r, err)
				return
			}
			r.Data = slices.Clone(r.Data)
			all = append(all, r)
		}
		for _, r := range slices.Backward(all) {
			if !yield(r, nil) {
				return
			}
		}
	}
}

// failsAtThirdRecord cannot read more than two records of a transaction.
type failsAtThirdRecord struct{ raidstorage.Storage }

func (s failsAtThirdRecord) Iterate(ctx context.Context, from, through raidstorage.TID) iter.Seq2[*raidstorage.Transaction, error] {
	return func(yield func(*raidstorage.Transaction, error) bool) {
		for txn, err := range s.Storage.Iterate(ctx, from, through) {
			if err == nil {
				txn.Records = firstTwo(txn.Records)
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}

func firstTwo(records iter.Seq2[raidstorage.Record, error]) iter.Seq2[raidstorage.Record, error] {
	return func(yield func(raidstorage.Record, error) bool) {
		count := 0
		for r, err := range records {
			if count++; count > 2 {
				r, err = raidstorage.Record{}, errors.New("bad sector")
			}
			if !yield(r, err) || err != nil {
				return
			}
		}
	}
}

// Otherwise a client gets a record twice, and a backup lacks another.
func TestRecordsResumeOnABackendWithAnotherOrder(t *testing.T) {
	type iterate func(*raidstorage.Mirror, context.Context, raidstorage.TID, raidstorage.TID) iter.Seq2[*raidstorage.Transaction, error]
	for name, iterate := range map[string]iterate{
		"for a client": (*raidstorage.Mirror).Iterate, "for a backup": (*raidstorage.Mirror).IterateVerified,
	} {
		t.Run(name, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.Config.ReadPolicy = raidstorage.PrimaryFirst
				w.Config.Backends[0].Open = func(context.Context) (raidstorage.Storage, error) {
					return failsAtThirdRecord{w.Disks[0].Another("b1")}, nil
				}
				w.Config.Backends[1].Open = func(context.Context) (raidstorage.Storage, error) {
					return reversed{w.Disks[1].Another("b2")}, nil
				}
				m := w.Start()
				storagetest.Commit(t, m, map[raidstorage.OID]string{1: "a", 2: "b", 3: "c"})
				var oids []raidstorage.OID
				for txn, err := range iterate(m, t.Context(), 0, raidstorage.MaxTID) {
					wantSame(t, "error of the log", err, nil)
					for r, err := range txn.Records {
						wantSame(t, "error of a record", err, nil)
						oids = append(oids, r.OID)
					}
				}
				slices.Sort(oids)
				if !slices.Equal(oids, []raidstorage.OID{1, 2, 3}) {
					t.Errorf("the records are %v", oids)
				}
			})
		})
	}
}

// late is a live server that delays each record.
type late struct {
	server
	is *atomic.Bool
}

func (s late) Iterate(ctx context.Context, from, through raidstorage.TID) iter.Seq2[*raidstorage.Transaction, error] {
	return func(yield func(*raidstorage.Transaction, error) bool) {
		for txn, err := range s.server.Iterate(ctx, from, through) {
			if err == nil && s.is.Load() {
				txn.Records = func(yield func(raidstorage.Record, error) bool) {
					yield(raidstorage.Record{}, &raidstorage.LateError{After: time.Second})
				}
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}

// The busy server is not asked repeatedly for the same transaction.
func TestRecordsAreReadElsewhereWhileAServerIsBusy(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.ReadPolicy = raidstorage.PrimaryFirst
		var busy atomic.Bool
		open := w.Config.Backends[0].Open
		w.Config.Backends[0].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := open(ctx)
			return late{server{s, func() bool { return false }}, &busy}, err
		}
		m := w.Start()
		for i := range 3 {
			w.MustCommit(m, raidstorage.OID(i), "x")
		}
		busy.Store(true)
		if log, err := storagetest.Log(t.Context(), m); err != nil || len(log) != 3 {
			t.Errorf("%d transactions of 3, error %v", len(log), err)
		}
		busy.Store(false)
	})
}
