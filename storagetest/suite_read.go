package storagetest

import (
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/storage"
)

func readRules() []rule {
	return subject("read", needs{},
		rule{name: "an empty storage has no objects and last tid 0", run: func(e *env) {
			e.wantLast(0)
			if e.wantNotFound(1, storage.MaxTID).Later {
				e.Errorf("NotFoundError.Later is true for an unknown object")
			}
			e.wantNotFound(0, storage.MaxTID)
		}},
		rule{name: "before is exclusive and Next names the revision that follows", run: readRevisions},
		rule{name: "an object that did not exist yet is distinguished from an unknown one", run: func(e *env) {
			first := e.commit(objs(1, "one"))
			second := e.commit(objs(2, "two"))
			for _, before := range []storage.TID{0, 1, first, second} {
				if !e.wantNotFound(2, before).Later {
					e.Errorf("LoadBefore(2, %v): Later is false, though the object exists since %v", before, second)
				}
				if e.wantNotFound(3, before).Later {
					e.Errorf("LoadBefore(3, %v): Later is true for an unknown object", before)
				}
			}
		}},
		rule{name: "a deleted object is gone, its earlier revisions stay", run: func(e *env) {
			stored := e.commit(objs(1, "one"))
			deleted := e.delete(1, stored)
			e.wantNotFound(1, storage.MaxTID)
			e.wantNotFound(1, deleted+1)
			e.wantLoad(1, deleted, "one", stored, deleted)
		}},
		rule{name: "a deleted object can be stored again", run: func(e *env) {
			stored := e.commit(objs(1, "one"))
			deleted := e.delete(1, stored)
			again := e.transact(storage.Meta{}, func(txn storage.Txn) error {
				return txn.Store(e.ctx, 1, deleted, []byte("again"))
			})
			e.wantLoad(1, storage.MaxTID, "again", again, 0)
			e.wantNotFound(1, again)
			e.wantLoad(1, deleted, "one", stored, deleted)
		}},
		rule{name: "LastTID is the tid of the last finished transaction", run: func(e *env) {
			for i := range 5 {
				e.wantLast(e.commit(objs(1, fmt.Sprint(i))))
			}
		}},
		rule{name: "data of any content and length is preserved", run: readAnyBytes},
		rule{name: "loaded data may be kept", run: func(e *env) {
			e.commit(map[storage.OID]string{1: "object 1", 2: "object 2"})
			kept := map[storage.OID][]byte{}
			for oid := range storage.OID(2) {
				rev, err := e.s.LoadBefore(e.ctx, oid+1, storage.MaxTID)
				e.must("LoadBefore", err)
				kept[oid+1] = rev.Data
			}
			e.commit(objs(1, "changed!"))
			e.wantCurrent(1, "changed!")
			for oid, data := range kept {
				if want := fmt.Sprint("object ", uint64(oid)); string(data) != want {
					e.Errorf("the data of object %v, which the caller kept, became %q", oid, data)
				}
			}
		}},
		rule{name: "an oid may be anything but the largest", run: func(e *env) {
			all := map[storage.OID]string{}
			for _, oid := range []storage.OID{0, 1, 255, 256, 1<<16 - 1, 1 << 16, 1 << 32, 1<<48 + 7, 1<<62 + 1} {
				all[oid] = "object " + oid.String()
			}
			tid := e.commit(all)
			for oid, data := range all {
				e.wantLoad(oid, storage.MaxTID, data, tid, 0)
			}
		}},
		rule{name: "LoadSerial loads exactly the requested revision", run: func(e *env) {
			first := e.commit(objs(1, "one"))
			other := e.commit(objs(2, "two"))
			second := e.commit(objs(1, "one b"))
			for serial, want := range map[storage.TID]string{first: "one", second: "one b"} {
				data, err := storage.LoadSerial(e.ctx, e.s, 1, serial)
				if err != nil || string(data) != want {
					e.Errorf("LoadSerial(1, %v) = %q, %v; want %q", serial, data, err, want)
				}
			}
			_, err := storage.LoadSerial(e.ctx, e.s, 1, other)
			wantErr[*storage.NotFoundError](e, "LoadSerial of a transaction without the object", err)
		}},
	)
}

func readRevisions(e *env) {
	var tids []storage.TID
	for i := range 4 {
		tids = append(tids, e.commit(objs(1, fmt.Sprint("revision ", i))))
		e.commit(objs(2, fmt.Sprint("other ", i)))
	}
	for i, tid := range tids {
		data := fmt.Sprint("revision ", i)
		next, beforeNext := storage.TID(0), storage.MaxTID
		if i+1 < len(tids) {
			next, beforeNext = tids[i+1], tids[i+1]
		}
		e.wantLoad(1, tid+1, data, tid, next)
		e.wantLoad(1, beforeNext, data, tid, next)
		if i > 0 {
			e.wantLoad(1, tid, fmt.Sprint("revision ", i-1), tids[i-1], tid)
		}
	}
	e.wantNotFound(1, tids[0])
}

func readAnyBytes(e *env) {
	every := make([]byte, 256)
	for i := range every {
		every[i] = byte(i)
	}
	large := make([]byte, 3<<20+1)
	for i := range large {
		large[i] = byte(i * i >> 8)
	}
	all := map[storage.OID]string{1: "\x00", 2: "\n", 3: string(every), 4: string(large), 5: "\xff\xfe\x00"}
	tid := e.commit(all)
	for oid, want := range all {
		rev, err := e.s.LoadBefore(e.ctx, oid, storage.MaxTID)
		e.must("LoadBefore", err)
		if string(rev.Data) != want || rev.Serial != tid {
			e.Errorf("object %v: %d bytes at %v come back differently, as %d bytes at %v",
				oid, len(want), tid, len(rev.Data), rev.Serial)
		}
	}
}

func iterateRules() []rule {
	return subject("iterate", needs{},
		rule{name: "an empty storage yields nothing", run: func(e *env) {
			if log := e.log(e.s); len(log) != 0 {
				e.Errorf("the log of an empty storage is %v", log)
			}
		}},
		rule{name: "both bounds are inclusive", run: iterateBounds},
		rule{name: "each record is yielded with its data, deletions without", run: func(e *env) {
			first := e.commit(map[storage.OID]string{3: "c", 1: "a", 2: "b"})
			second := e.delete(2, first)
			third := e.commit(map[storage.OID]string{1: "a3", 4: "d"})
			want := []LogTransaction{
				{TID: first, Status: " ", Records: []LogRecord{
					{OID: 1, TID: first, Data: "a"}, {OID: 2, TID: first, Data: "b"}, {OID: 3, TID: first, Data: "c"}}},
				{TID: second, Status: " ", Records: []LogRecord{{OID: 2, TID: second, Deleted: true}}},
				{TID: third, Status: " ", Records: []LogRecord{
					{OID: 1, TID: third, Data: "a3"}, {OID: 4, TID: third, Data: "d"}}},
			}
			if diff := cmp.Diff(want, sortedRecords(e.log(e.s))); diff != "" {
				e.Errorf("the log differs (-want +got):\n%s", diff)
			}
		}},
		rule{name: "records can be ranged over again, and in part", run: func(e *env) {
			e.commit(map[storage.OID]string{1: "a", 2: "b", 3: "c"})
			for txn, err := range e.s.Iterate(e.ctx, 0, storage.MaxTID) {
				e.must("Iterate", err)
				for range txn.Records {
					break
				}
				for range 2 {
					lt, err := logTransaction(e.ctx, txn)
					e.must("Records", err)
					if len(lt.Records) != 3 {
						e.Errorf("Records yields %d records, want 3", len(lt.Records))
					}
				}
			}
		}},
		rule{name: "data may be kept after the iteration", run: func(e *env) {
			for i := range 10 {
				e.commit(objs(1, fmt.Sprint("revision ", i)))
			}
			var kept [][]byte
			for txn, err := range e.s.Iterate(e.ctx, 0, storage.MaxTID) {
				e.must("Iterate", err)
				for rec, err := range txn.Records {
					e.must("Records", err)
					kept = append(kept, rec.Data)
				}
			}
			e.commit(objs(1, "another"))
			for i, data := range kept {
				if want := fmt.Sprint("revision ", i); string(data) != want {
					e.Errorf("kept data %q became %q", want, data)
				}
			}
		}},
		rule{name: "stopping early leaves the storage usable", run: func(e *env) {
			for i := range 5 {
				e.commit(objs(1, fmt.Sprint(i)))
			}
			for range 3 {
				for txn, err := range e.s.Iterate(e.ctx, 0, storage.MaxTID) {
					e.must("Iterate", err)
					for range txn.Records {
						break
					}
					break
				}
				e.commit(objs(1, "goes on"))
				e.wantCurrent(1, "goes on")
			}
		}},
		rule{name: "commits and reads continue during iteration", run: iterateAndCommit},
	)
}

// log returns the whole log of s.
func (e *env) log(s storage.Storage) []LogTransaction {
	e.Helper()
	log, err := Log(e.ctx, s)
	e.must("Log", err)
	return log
}

// logOf returns the whole log of e.s, which must have n transactions.
func (e *env) logOf(n int) []LogTransaction {
	e.Helper()
	log := e.log(e.s)
	if len(log) != n {
		e.Fatalf("the log has %d transactions, want %d: %v", len(log), n, log)
	}
	return log
}

func iterateBounds(e *env) {
	var tids []storage.TID
	for i := range 5 {
		tids = append(tids, e.commit(objs(storage.OID(i+1), "x")))
	}
	for _, c := range []struct {
		from, through storage.TID
		first, end    int // tids[first:end]
	}{
		{0, storage.MaxTID, 0, 5},
		{tids[0], tids[4], 0, 5},
		{tids[1], tids[3], 1, 4},
		{tids[2], tids[2], 2, 3},
		{tids[1] + 1, tids[3] - 1, 2, 3},
		{tids[0] + 1, storage.MaxTID, 1, 5},
		{tids[4], storage.MaxTID, 4, 5},
		{0, tids[0], 0, 1},
		{0, tids[0] - 1, 0, 0},
		{tids[4] + 1, storage.MaxTID, 5, 5},
		{tids[3], tids[1], 0, 0},
		{0, 0, 0, 0},
	} {
		log, err := LogRange(e.ctx, e.s, c.from, c.through)
		e.must("Iterate", err)
		var got []storage.TID
		for _, txn := range log {
			got = append(got, txn.TID)
		}
		want := tids[c.first:c.end]
		if fmt.Sprint(got) != fmt.Sprint(want) {
			e.Errorf("Iterate(%v, %v) yields %v, want %v", c.from, c.through, got, want)
		}
	}
}

func iterateAndCommit(e *env) {
	const present = 10
	for i := range present {
		e.commit(objs(1, fmt.Sprint(i)))
	}
	var last storage.TID
	n := 0
	for txn, err := range e.s.Iterate(e.ctx, 0, storage.MaxTID) {
		e.must("Iterate", err)
		if txn.TID <= last {
			e.Fatalf("transaction %v is yielded after %v", txn.TID, last)
		}
		last = txn.TID
		if n < present {
			e.commit(objs(2, fmt.Sprint("meanwhile ", n)))
			e.wantCurrent(2, fmt.Sprint("meanwhile ", n))
			lt, err := logTransaction(e.ctx, txn)
			e.must("Records", err)
			if want := fmt.Sprint(n); len(lt.Records) != 1 || lt.Records[0].Data != want {
				e.Errorf("transaction %d has records %v, want one of %q", n, lt.Records, want)
			}
		}
		n++
	}
	if n < present {
		e.Errorf("%d of %d transactions were yielded", n, present)
	}
	if got := len(e.log(e.s)); got != 2*present {
		e.Errorf("the log has %d transactions, want %d", got, 2*present)
	}
}

func recordRules() []rule {
	return slices.Concat(
		subject("current records", needs{has: RecordIterator},
			rule{name: "each object is yielded once, in oid order, except deleted ones", run: currentRecords},
			rule{name: "an empty storage has none", run: func(e *env) {
				if got := e.currentRecords(0); len(got) != 0 {
					e.Errorf("CurrentRecords yields %v", got)
				}
			}},
			rule{name: "stopping early and committing during iteration are safe", run: func(e *env) {
				for i := range 5 {
					e.commit(objs(storage.OID(i), "x"))
				}
				for rec, err := range e.recordIterator().CurrentRecords(e.ctx, 0) {
					e.must("CurrentRecords", err)
					e.commit(objs(rec.OID, "changed"))
					if rec.OID == 2 {
						break
					}
				}
				e.wantCurrent(2, "changed")
				e.wantCurrent(3, "x")
			}},
		),
		subject("size", needs{has: Sizer},
			rule{name: "objects are counted once, bytes grow", run: func(e *env) {
				objects, empty := e.size()
				if objects != 0 {
					e.Errorf("an empty storage has %d objects", objects)
				}
				e.commit(map[storage.OID]string{1: "a", 2: "b", 3: "c"})
				objects, small := e.size()
				if objects != 3 || small <= empty {
					e.Errorf("after storing 3 objects, Size = %d, %d; it was 0, %d", objects, small, empty)
				}
				noise := make([]byte, 10000) // a storage may compress its records
				_, _ = rand.NewChaCha8([32]byte{}).Read(noise)
				e.commit(objs(1, string(noise)))
				if objects, large := e.size(); objects != 3 || large < small+10000 {
					e.Errorf("after storing 10000 bytes, Size = %d, %d; it was 3, %d", objects, large, small)
				}
			}},
			rule{name: "an aborted transaction does not count", run: func(e *env) {
				txn, _ := e.voted(objs(1, "a"))
				e.abort(txn)
				if objects, _ := e.size(); objects != 0 {
					e.Errorf("the storage has %d objects, want 0", objects)
				}
			}},
		))
}

func (e *env) size() (objects, bytes int64) {
	e.Helper()
	s, err := storage.Can[storage.Sizer](e.s)
	e.must("Can", err)
	objects, bytes, err = s.Size(e.ctx)
	e.must("Size", err)
	return objects, bytes
}

func (e *env) recordIterator() storage.RecordIterator {
	e.Helper()
	it, err := storage.Can[storage.RecordIterator](e.s)
	e.must("Can", err)
	return it
}

func (e *env) currentRecords(from storage.OID) []LogRecord {
	e.Helper()
	var records []LogRecord
	for rec, err := range e.recordIterator().CurrentRecords(e.ctx, from) {
		e.must("CurrentRecords", err)
		records = append(records, LogRecord{OID: rec.OID, TID: rec.TID, Data: string(rec.Data), Deleted: rec.Data == nil})
	}
	return records
}

func currentRecords(e *env) {
	// Oids on both sides of 2^16, 2^32 and so on: an index may be split there.
	oids := []storage.OID{0, 1, 2, 65535, 65536, 1 << 24, 1<<32 - 1, 1 << 32, 1<<32 + 1, 1 << 50}
	var all []LogRecord
	for i, oid := range slices.Backward(oids) {
		e.commit(objs(oid, "old"))
		data := fmt.Sprint("object ", i)
		all = append(all, LogRecord{OID: oid, TID: e.commit(objs(oid, data)), Data: data})
	}
	slices.Reverse(all)
	for from := range len(all) {
		if diff := cmp.Diff(all[from:], e.currentRecords(oids[from])); diff != "" {
			e.Fatalf("CurrentRecords from %v differs (-want +got):\n%s", oids[from], diff)
		}
	}
	if got := e.currentRecords(1<<50 + 1); len(got) != 0 {
		e.Errorf("after the last object come %v", got)
	}
	e.delete(65536, all[4].TID)
	if diff := cmp.Diff(slices.Concat(all[:4], all[5:]), e.currentRecords(0)); diff != "" {
		e.Errorf("CurrentRecords after a deletion differs (-want +got):\n%s", diff)
	}
}

func notifyRules() []rule {
	return subject("notify", needs{has: Notifier},
		rule{name: "commits through another handle are notified in order and are visible", run: func(e *env) {
			got, _ := e.subscribe(e.s)
			second := e.second()
			want := e.foreignCommits(second)
			for _, w := range want {
				e.wantInvalidation(got, w)
				if last := e.lastTID(); last < w.TID {
					e.Errorf("transaction %v was notified, but LastTID = %v", w.TID, last)
				}
			}
			e.wantCurrent(1, "a2")
			e.wantNotFound(2, storage.MaxTID)
		}},
		rule{name: "own commits and aborted transactions are not notified", run: func(e *env) {
			got, _ := e.subscribe(e.s)
			second := e.second()
			e.commit(objs(5, "own"))
			txn, err := second.Begin(e.ctx, storage.Meta{})
			e.must("Begin", err)
			e.must("Store", txn.Store(e.ctx, 6, 0, []byte("never")))
			_, err = txn.Vote(e.ctx)
			e.must("Vote", err)
			e.must("Abort", txn.Abort(e.ctx))
			tid := Commit(e.TB, second, objs(7, "foreign"))
			e.wantInvalidation(got, storage.Invalidation{TID: tid, OIDs: []storage.OID{7}})
		}},
		rule{name: "every subscriber is notified", run: func(e *env) {
			one, _ := e.subscribe(e.s)
			two, _ := e.subscribe(e.s)
			second := e.second()
			back, _ := e.subscribe(second)
			foreign := Commit(e.TB, second, objs(1, "there"))
			want := storage.Invalidation{TID: foreign, OIDs: []storage.OID{1}}
			e.wantInvalidation(one, want)
			e.wantInvalidation(two, want)
			own := e.commit(objs(2, "here"))
			e.wantInvalidation(back, storage.Invalidation{TID: own, OIDs: []storage.OID{2}})
		}},
		rule{name: "no notification arrives after cancel", run: func(e *env) {
			cancelled, cancel := e.subscribe(e.s)
			staying, _ := e.subscribe(e.s)
			second := e.second()
			tid := Commit(e.TB, second, objs(1, "a"))
			e.wantInvalidation(cancelled, storage.Invalidation{TID: tid, OIDs: []storage.OID{1}})
			e.wantInvalidation(staying, storage.Invalidation{TID: tid, OIDs: []storage.OID{1}})
			cancel()
			cancel()
			tid = Commit(e.TB, second, objs(2, "b"))
			e.wantInvalidation(staying, storage.Invalidation{TID: tid, OIDs: []storage.OID{2}})
			select {
			case inv := <-cancelled:
				e.Errorf("%v was notified after cancel", inv)
			default:
			}
		}},
		rule{name: "cancel is safe after close", run: func(e *env) {
			_, cancel := e.subscribe(e.s)
			e.must("Close", e.s.Close())
			cancel()
		}},
	)
}

func (e *env) second() storage.Storage {
	e.Helper()
	return e.closeAtCleanup(e.f.Second(e.TB, e.s))
}

// subscribe returns a channel that can buffer all commits of a case, because notify must not block.
func (e *env) subscribe(s storage.Storage) (<-chan storage.Invalidation, func()) {
	e.Helper()
	n, err := storage.Can[storage.Notifier](s)
	e.must("Can", err)
	told := make(chan storage.Invalidation, 100)
	cancel := n.Subscribe(func(inv storage.Invalidation) {
		select {
		case told <- inv:
		default:
			e.Errorf("too many invalidations, lost %v", inv)
		}
	})
	e.Cleanup(cancel)
	return told, cancel
}

func (e *env) wantInvalidation(told <-chan storage.Invalidation, want storage.Invalidation) {
	e.Helper()
	select {
	case got := <-told:
		oids := slices.Sorted(slices.Values(got.OIDs))
		if got.TID != want.TID || !slices.Equal(oids, want.OIDs) {
			e.Fatalf("notified of %v %v, want %v %v", got.TID, oids, want.TID, want.OIDs)
		}
	case <-e.ctx.Done():
		e.Fatalf("transaction %v was never notified", want.TID)
	}
}

// foreignCommits commits a change of each kind and returns the expected invalidations.
func (e *env) foreignCommits(s storage.Storage) []storage.Invalidation {
	e.Helper()
	first := Commit(e.TB, s, map[storage.OID]string{1: "a", 2: "b"})
	second := Transact(e.TB, s, storage.Meta{}, func(txn storage.Txn) error {
		if err := txn.CheckCurrent(e.ctx, 2, first); err != nil {
			return err
		}
		if err := txn.Store(e.ctx, 1, first, []byte("a1")); err != nil {
			return err
		}
		return txn.Store(e.ctx, 1, first, []byte("a2"))
	})
	third := Transact(e.TB, s, storage.Meta{}, func(txn storage.Txn) error {
		return txn.Delete(e.ctx, 2, first)
	})
	return []storage.Invalidation{
		{TID: first, OIDs: []storage.OID{1, 2}},
		{TID: second, OIDs: []storage.OID{1}},
		{TID: third, OIDs: []storage.OID{2}},
	}
}
