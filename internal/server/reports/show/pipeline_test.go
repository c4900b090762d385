package show

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

const objects = 2000

// distant is a storage whose loads take a second, and which can be unreachable.
type distant struct {
	storage.Forwarder
	down atomic.Bool
}

func (d *distant) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	if time.Sleep(time.Second); d.down.Load() {
		return storage.Revision{}, syscall.ECONNRESET
	}
	return d.Inner.LoadBefore(ctx, oid, before)
}

func (d *distant) LastTID(ctx context.Context) (storage.TID, error) {
	if d.down.Load() {
		return 0, syscall.ECONNRESET
	}
	return d.Inner.LastTID(ctx)
}

// newPrinter returns a printer for a storage in which two transactions have written all objects.
func newPrinter(t *testing.T, out io.Writer) (_ *Printer, _ *distant, tids [2]storage.TID) {
	d := &distant{Forwarder: storage.Forwarder{Inner: memstorage.New("site")}}
	t.Cleanup(func() { d.Close() })
	for i := range tids {
		var err error
		tids[i], err = storage.Transact(t.Context(), d.Inner, storage.Meta{}, func(tx *storage.Tx) error {
			for oid := range storage.OID(objects) {
				tx.Put(oid, fmt.Appendf(nil, "cm\nC\n.I%d\n.", i))
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return &Printer{Source: d, Out: out, Progress: func(_, _ int64) {}, Warn: func(string) {}}, d, tids
}

func checkEachObjectOnce(t *testing.T, out, text string) {
	t.Helper()
	var oid storage.OID
	for line := range strings.Lines(out) {
		if !strings.Contains(line, oid.String()) || !strings.Contains(line, text) {
			t.Fatalf("line %d is %s", oid, line)
		}
		oid++
	}
	if oid != objects {
		t.Errorf("%d lines, want %d", oid, objects)
	}
}

func TestScanOfThePastSharesRoundTrips(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		p, _, tids := newPrinter(t, &out)
		start := time.Now()
		err := p.All(t.Context(), tids[0], "")
		if trips := time.Since(start) / time.Second; err != nil || trips > objects/50 {
			t.Errorf("%d round trips: %v", trips, err)
		}
		checkEachObjectOnce(t, out.String(), `"@s":0`)
	})
}

func TestFeedResumesWithinATransactionAndGivesUpEventually(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		p, d, tids := newPrinter(t, &out)
		time.AfterFunc(5500*time.Millisecond, func() { d.down.Store(true) })
		time.AfterFunc(time.Minute, func() { d.down.Store(false) })
		time.AfterFunc(time.Hour, func() { d.down.Store(true) })
		var warnings []string
		p.Warn = func(text string) { warnings = append(warnings, text) }
		end, err := p.Follow(t.Context(), location.Moment{TID: tids[0], Named: true})
		if len(warnings) != 3 || !strings.Contains(warnings[1], "reconnected") {
			t.Errorf("warnings: %q", warnings)
		}
		if end.TID != tids[1] || !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("the feed ends after %v: %v", end.TID, err)
		}
		checkEachObjectOnce(t, out.String(), `[{"old":0,"new":1}]`)
	})
}

// reversed yields the records of each transaction backward, as another copy may, once it is switched on.
type reversed struct {
	storage.Forwarder
	on atomic.Bool
}

func (r *reversed) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range r.Inner.Iterate(ctx, from, through) {
			if err == nil && r.on.Load() {
				txn = &storage.Transaction{Meta: txn.Meta, Records: backward(txn.Records)}
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}

func backward(records iter.Seq2[storage.Record, error]) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		var all []storage.Record
		for rec, err := range records {
			if err != nil {
				yield(rec, err)
				return
			}
			all = append(all, rec)
		}
		for _, rec := range slices.Backward(all) {
			if !yield(rec, nil) {
				return
			}
		}
	}
}

func TestFeedResumesOnACopyThatOrdersItsRecordsDifferently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		p, d, tids := newPrinter(t, &out)
		source := &reversed{Forwarder: storage.Forwarder{Inner: d}}
		p.Source = source
		time.AfterFunc(5500*time.Millisecond, func() { d.down.Store(true) })
		time.AfterFunc(time.Minute, func() {
			source.on.Store(true)
			d.down.Store(false)
		})
		time.AfterFunc(70500*time.Millisecond, func() { d.down.Store(true) }) // still within the transaction
		time.AfterFunc(2*time.Minute, func() { d.down.Store(false) })
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		end, err := p.Follow(ctx, location.Moment{TID: tids[0], Named: true})
		if end.TID != tids[1] {
			t.Errorf("the feed ends after %v: %v", end.TID, err)
		}
		lines := slices.Sorted(strings.Lines(out.String()))
		checkEachObjectOnce(t, strings.Join(lines, ""), `[{"old":0,"new":1}]`)
	})
}

func TestFeedPrintsAStateThatReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		p, d, tids := newPrinter(t, &out)
		for _, state := range []int{7, 8, 7} {
			_, err := storage.Transact(t.Context(), d.Inner, storage.Meta{}, func(tx *storage.Tx) error {
				tx.Put(1, fmt.Appendf(nil, "cm\nC\n.I%d\n.", state))
				return nil
			})
			testutil.Must(t, err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		_, err := p.Follow(ctx, location.Moment{TID: tids[1], Named: true})
		if !strings.Contains(out.String(), `[{"old":8,"new":7}]`) {
			t.Errorf("the feed ends with %v after\n%s", err, &out)
		}
	})
}

func TestScanWaitsForItsReaderAndEndsWithIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reader, writer := io.Pipe()
		p := &Printer{Out: writer, Progress: func(_, _ int64) {}}
		var rendered atomic.Int64
		expanded := make([]byte, 64<<10)
		pl := p.newPipeline(func(buf []byte, _ *item) []byte {
			rendered.Add(int64(len(expanded)))
			return append(buf, expanded...)
		})
		result := make(chan error)
		go func() {
			for pl.add(t.Context(), item{}) == nil {
			}
			result <- pl.close(t.Context())
		}()
		if synctest.Wait(); rendered.Load() > 10<<20 {
			t.Errorf("%d bytes wait in memory", rendered.Load())
		}
		reader.Close()
		if err := <-result; !errors.Is(err, io.ErrClosedPipe) {
			t.Errorf("the scan ends with %v", err)
		}
	})
}

func TestPathsOfChangesShareRoundTrips(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		p, d, _ := newPrinter(t, &out)
		tid, err := storage.Transact(t.Context(), d.Inner, storage.Meta{}, func(tx *storage.Tx) error {
			for oid := range storage.OID(objects) { // a binary tree
				const record = "cm\nC\n.(V__parent__\nC\x08%sQVa\nC\x08%sQVb\nC\x08%sQd."
				tx.Put(oid, fmt.Appendf(nil, record, (oid/2).Bytes(), (2*oid).Bytes(), (2*oid+1).Bytes()))
			}
			return nil
		})
		testutil.Must(t, err)
		start := time.Now()
		testutil.Must(t, p.Changes(t.Context(), tid))
		if trips, paths := time.Since(start)/time.Second, strings.Count(out.String(), `"path":"/b`); trips > objects/20 || paths != objects-1 {
			t.Errorf("%d round trips for %d paths", trips, paths)
		}
	})
}
