package zeoserver

import (
	"cmp"
	"context"
	"iter"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestTheInvalidationQueueIsBoundedInObjects(t *testing.T) {
	t.Parallel()
	q := invalidationQueue{size: 100, maxOIDs: 10}
	q.reset(1)
	add := func(tid storage.TID, n int) {
		oids := make([]storage.OID, n)
		for i := range oids {
			oids[i] = storage.OID(int(tid)*100 + i)
		}
		q.add(tid, oids)
	}
	for tid := storage.TID(2); tid < 10; tid++ {
		add(tid, 3)
	}
	if len(q.entries) != 3 || q.oids != 9 || q.base != 6 {
		t.Errorf("%d entries, %d objects, from %v on", len(q.entries), q.oids, q.base)
	}
	if oids, ok := q.since(7); !ok || len(oids) != 6 {
		t.Errorf("since 7: %v %v", oids, ok)
	}
	if _, ok := q.since(5); ok {
		t.Error("the queue answers for transactions that it has evicted")
	}
	add(10, 11) // exceeds the capacity, so clients that miss it drop their caches
	if _, ok := q.since(9); ok || len(q.entries) != 0 {
		t.Error("a transaction of too many objects was kept")
	}
	if oids, ok := q.since(10); !ok || len(oids) != 0 {
		t.Errorf("since 10: %v %v", oids, ok)
	}
}

// A client whose last tid is not in the log may have seen a discarded transaction.
func TestNoInvalidationsAreReturnedForAnUnknownTID(t *testing.T) {
	t.Parallel()
	q := newInvalidationQueue(100)
	q.reset(10)
	q.add(20, []storage.OID{1})
	q.add(30, []storage.OID{2})
	for tid, want := range map[storage.TID]int{9: -1, 10: 2, 15: -1, 20: 1, 25: -1, 30: 0, 35: -1} {
		oids, ok := q.since(tid)
		if got := len(oids); ok && got != want || !ok && want != -1 {
			t.Errorf("since %d: %v, %v", tid, oids, ok)
		}
	}
}

// countedLog counts the transactions that are read.
type countedLog struct {
	storage.Storage
	read int
}

func (c *countedLog) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range c.Storage.Iterate(ctx, from, through) {
			c.read++
			if !yield(txn, err) {
				return
			}
		}
	}
}

// A starting server reads little more of a busy log than its queue holds, but finds the
// transactions of a quiet log however old they are.
func TestRefillReadsLittleOfABusyLog(t *testing.T) {
	t.Parallel()
	const size, n = 100, 5000
	for _, apart := range []time.Duration{time.Millisecond, 30 * time.Millisecond, time.Hour} {
		s := &countedLog{Storage: memstorage.New("log")}
		defer s.Close()
		tid := storage.TIDFromTime(time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC))
		var tids []storage.TID
		for range n {
			tid = max(tid+1, storage.TIDFromTime(tid.Time().Add(apart)))
			txn, err := s.Begin(t.Context(), storage.Meta{TID: tid})
			if err == nil {
				err = txn.Restore(t.Context(), storage.Record{OID: 1, TID: tid, Data: []byte("x")})
			}
			if err == nil {
				_, err = txn.Vote(t.Context())
			}
			if err == nil {
				_, err = txn.Finish(t.Context())
			}
			if err != nil {
				t.Fatal(err)
			}
			tids = append(tids, tid)
		}
		q := newInvalidationQueue(size)
		if err := q.refill(t.Context(), s, tid, time.Minute); err != nil {
			t.Fatal(err)
		}
		if oids, ok := q.since(tids[n-size]); !ok || len(oids) != 1 || len(q.entries) != size {
			t.Errorf("%v apart: since(oldest) returned %v, %v, with %d entries", apart, oids, ok, len(q.entries))
		}
		if limit := 10 * size; s.read > limit {
			t.Errorf("%v apart: it has read %d transactions for %d, at most %d expected", apart, s.read, size, limit)
		}
	}
}

// farLog takes a second for each transaction.
type farLog struct{ storage.Storage }

func (s farLog) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range s.Storage.Iterate(ctx, from, through) {
			select {
			case <-time.After(time.Second):
			case <-ctx.Done():
				yield(nil, ctx.Err())
				return
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}

// Clients wait during a failover, so the new server limits the time that it spends reading the log.
func TestTakeoverDoesNotWaitForALongLog(t *testing.T) {
	t.Parallel()
	for _, takesOver := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s := farLog{memstorage.New("log")}
			defer s.Close()
			for i := range 100 {
				txn, err := s.Begin(t.Context(), storage.Meta{})
				if err == nil {
					err = txn.Store(t.Context(), storage.OID(i), 0, []byte("x"))
				}
				if err == nil {
					_, err = txn.Vote(t.Context())
				}
				if err == nil {
					_, err = txn.Finish(t.Context())
				}
				if err != nil {
					t.Fatal(err)
				}
			}
			cfg := Config{Storages: map[string]storage.Storage{"1": s}}
			want := refillTimeout
			if takesOver {
				want, cfg.Fresh = failoverRefillTimeout, func(context.Context) error { return nil }
			}
			begun := time.Now()
			server, err := New(cfg)
			if err != nil {
				t.Fatal(err)
			}
			defer server.Close()
			if took := time.Since(begun); took != want {
				t.Errorf("takes over: %v; the start took %v, want %v", takesOver, took, want)
			}
		})
	}
}

// slowRecords takes a second for each record, and counts them.
type slowRecords struct {
	storage.Storage
	read int
}

func (s *slowRecords) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range s.Storage.Iterate(ctx, from, through) {
			if err == nil {
				records := txn.Records
				txn = &storage.Transaction{Meta: txn.Meta}
				txn.Records = func(yield func(storage.Record, error) bool) {
					records(func(r storage.Record, err error) bool {
						s.read++
						time.Sleep(time.Second)
						return yield(r, cmp.Or(err, ctx.Err()))
					})
				}
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}

// A gateway that has missed the last transaction would have to disconnect its clients.
func TestRefillReadsALargeLastTransactionOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &slowRecords{Storage: memstorage.New("log")}
		defer s.Close()
		var tids []storage.TID
		for _, objects := range []int{1, 50} {
			time.Sleep(time.Hour)
			tids = append(tids, storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) (err error) {
				for i := range objects {
					err = cmp.Or(err, txn.Store(t.Context(), storage.OID(objects+i), 0, []byte("x")))
				}
				return err
			}))
		}
		q := newInvalidationQueue(100)
		err := q.refill(t.Context(), s, tids[1], failoverRefillTimeout)
		if missed, ok := q.after(tids[0]); !ok || len(missed) != 1 || len(missed[0].OIDs) != 50 || s.read != 50 {
			t.Errorf("got %v, %v after reading %d records: %v", missed, ok, s.read, err)
		}
	})
}
