package zeoserver_test

import (
	"context"
	"io"
	"iter"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// commitMany commits txns transactions, each with the objects from 1 on.
func (c *client) commitMany(txns, objects int) {
	c.t.Helper()
	last := storage.TID(0)
	for range txns {
		var writes []write
		for i := range objects {
			writes = append(writes, write{uint64(i + 1), last, "x"})
		}
		last = c.commit(writes...)
	}
}

// Any number of interleaved iterators keep their positions.
func TestInterleavedIteratorsKeepTheirPositions(t *testing.T) {
	t.Parallel()
	const iterators, objects = 50, 7
	c := serve(t, zeoserver.Config{}).connect(t)
	c.commitMany(objects, objects)
	var txns, records []zeowire.Value
	for range iterators {
		id := c.must("iterator_start", zeowire.None(), zeowire.None())
		txn, _ := c.must("iterator_next", id).Items()
		txns, records = append(txns, id), append(records, c.must("iterator_record_start", id, txn[0]))
	}
	got := make([][]uint64, iterators)
	left := make([]int, iterators)
	for range objects {
		for i := range iterators {
			rec, _ := c.must("iterator_record_next", records[i]).Items()
			o, _ := rec[0].OID()
			got[i] = append(got[i], uint64(o))
			if v := c.must("iterator_next", txns[i]); !v.IsNone() {
				left[i]++
			}
		}
	}
	for i := range iterators {
		if diff := cmp.Diff([]uint64{1, 2, 3, 4, 5, 6, 7}, got[i]); diff != "" || left[i] != objects-1 {
			t.Errorf("iterator %d: %d transactions after the first one, records %s", i, left[i], diff)
		}
		if v := c.must("iterator_record_next", records[i]); !v.IsNone() {
			t.Errorf("iterator %d: %v after the last record", i, v)
		}
	}
	c.fails(zeowire.ClassKeyError, "iterator_next", txns[0])
}

// iterationCounter counts the iterations over a storage.
type iterationCounter struct {
	storage.Storage
	started atomic.Int64
}

func (s *iterationCounter) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	s.started.Add(1)
	return s.Storage.Iterate(ctx, from, through)
}

// Package zeoclient reads the records of 32 transactions in turn.
func TestInterleavedRecordIteratorsDoNotRestartForEachRecord(t *testing.T) {
	t.Parallel()
	const iterators, objects = 32, 60
	s := &iterationCounter{Storage: memstorage.New("1")}
	c := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": s}}).connect(t)
	c.commitMany(1, objects)
	id := c.must("iterator_start", zeowire.None(), zeowire.None())
	txn, _ := c.must("iterator_next", id).Items()
	var records []zeowire.Value
	for range iterators {
		records = append(records, c.must("iterator_record_start", id, txn[0]))
	}
	for i := range objects * iterators {
		if i == objects*iterators/2 {
			s.started.Store(0)
		}
		rec, _ := c.must("iterator_record_next", records[i%iterators]).Items()
		if oid, _ := rec[0].OID(); int(oid) != i/iterators+1 {
			t.Fatalf("call %d returned %v", i, rec)
		}
	}
	if n := s.started.Load(); n > 0 {
		t.Errorf("the second half of the records took %d iterations", n)
	}
}

// recordsOf returns the oids that are left in a record iterator.
func (c *client) recordsOf(id zeowire.Value) (oids []storage.OID) {
	c.t.Helper()
	for {
		rec, ok := c.must("iterator_record_next", id).Items()
		if !ok {
			return oids
		}
		oid, _ := rec[0].OID()
		oids = append(oids, oid)
	}
}

func TestSmallTransactionsAreReadByOneIteration(t *testing.T) {
	t.Parallel()
	const txns, large, abandoned = 200, 50, 100
	s := &iterationCounter{Storage: memstorage.New("1")}
	c := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": s}}).connect(t)
	for n := range uint64(txns) {
		data := "x"
		if n == large {
			data = strings.Repeat("x", 1<<20)
		}
		c.commit(write{2*n + 1, 0, "x"}, write{2*n + 2, 0, data})
	}
	s.started.Store(0)
	id := c.must("iterator_start", zeowire.None(), zeowire.None())
	var unfinished zeowire.Value
	for n := range storage.OID(txns) {
		txn, _ := c.must("iterator_next", id).Items()
		records := c.must("iterator_record_start", id, txn[0])
		if n == abandoned {
			unfinished = records
			c.must("iterator_record_next", records)
		} else if got := c.recordsOf(records); !slices.Equal(got, []storage.OID{2*n + 1, 2*n + 2}) {
			t.Fatalf("transaction %d has the objects %v", n, got)
		}
	}
	if got := c.recordsOf(unfinished); !slices.Equal(got, []storage.OID{2*abandoned + 2}) {
		t.Errorf("a record iterator that was overtaken continues with the objects %v", got)
	}
	if v := c.must("iterator_next", id); !v.IsNone() {
		t.Errorf("%v follows the last transaction", v)
	}
	if n := s.started.Load(); n > 10 {
		t.Errorf("%d transactions took %d iterations", txns, n)
	}
}

// recordCounter counts the records that iterations yield, and reports a size for each transaction.
type recordCounter struct {
	storage.Storage
	yielded atomic.Int64
}

func (s *recordCounter) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range s.Storage.Iterate(ctx, from, through) {
			if err == nil {
				txn = s.counted(txn)
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}

func (s *recordCounter) counted(txn *storage.Transaction) *storage.Transaction {
	counted := &storage.Transaction{Meta: txn.Meta}
	for rec := range txn.Records {
		counted.Size += int64(len(rec.Data))
	}
	counted.Records = func(yield func(storage.Record, error) bool) {
		for rec, err := range txn.Records {
			s.yielded.Add(1)
			if !yield(rec, err) {
				return
			}
		}
	}
	return counted
}

func TestLargeRecordsBetweenSmallTransactionsAreReadOnce(t *testing.T) {
	t.Parallel()
	const txns = 6
	s := &recordCounter{Storage: memstorage.New("1")}
	c := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": s}}).connect(t)
	for n := range uint64(txns) {
		c.commit(write{n + 1, 0, strings.Repeat("x", 1+int(n%2)<<16)})
	}
	s.yielded.Store(0)
	id := c.must("iterator_start", zeowire.None(), zeowire.None())
	for range txns {
		txn, _ := c.must("iterator_next", id).Items()
		c.recordsOf(c.must("iterator_record_start", id, txn[0]))
	}
	if n := s.yielded.Load(); n != txns {
		t.Errorf("%d records took %d reads", txns, n)
	}
}

// failingRecords ends the records of each transaction with an error.
type failingRecords struct{ storage.Storage }

func (s failingRecords) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range s.Storage.Iterate(ctx, from, through) {
			if err == nil {
				txn = &storage.Transaction{Meta: txn.Meta, Records: thenFail(txn.Records)}
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}

func thenFail(records iter.Seq2[storage.Record, error]) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		for rec, err := range records {
			if !yield(rec, err) {
				return
			}
		}
		yield(storage.Record{}, io.ErrUnexpectedEOF)
	}
}

func TestRecordsAreReadAheadWithinALimitAndKeepTheirError(t *testing.T) {
	t.Parallel()
	const objects = 600
	s := &recordCounter{Storage: memstorage.New("1")}
	c := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": failingRecords{s}}}).connect(t)
	c.commitMany(1, objects)
	s.yielded.Store(0)
	id := c.must("iterator_start", zeowire.None(), zeowire.None())
	txn, _ := c.must("iterator_next", id).Items()
	records := c.must("iterator_record_start", id, txn[0])
	for n := range storage.OID(objects) {
		rec, _ := c.must("iterator_record_next", records).Items()
		if oid, _ := rec[0].OID(); oid != n+1 {
			t.Fatalf("record %d is of object %v", n, oid)
		}
		read := s.yielded.Load()
		if n == 0 && read != 1 || n == 20 && (read < 100 || read == objects) {
			t.Errorf("%d records were read for the first %d", read, n+1)
		}
	}
	c.fails(zeowire.ClassStorage, "iterator_record_next", records)
}

func TestIteratorsAboveTheMemoryLimitAreRefused(t *testing.T) {
	t.Parallel()
	c := serve(t, zeoserver.Config{MemoryBytes: 1 << 10}).connect(t)
	var ids []zeowire.Value
	for range 4 {
		ids = append(ids, c.must("iterator_start", zeowire.None(), zeowire.None()))
	}
	c.fails(zeowire.ClassStorage, "iterator_start", zeowire.None(), zeowire.None())
	c.queue("iterator_gc", zeowire.List(ids[1]))
	c.must("iterator_start", zeowire.None(), zeowire.None())
}
