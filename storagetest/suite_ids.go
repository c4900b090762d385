package storagetest

import (
	"bytes"
	"sync"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/storage"
)

func oidRules() []rule {
	return subject("oids", needs{},
		rule{name: "new oids ascend, are never 0 and never repeat", run: func(e *env) {
			var last storage.OID
			for _, n := range []int{1, 2, 1, 100, 1000, 1} {
				oids := e.newOIDs(n)
				for _, oid := range oids {
					if oid <= last {
						e.Fatalf("NewOIDs returned %v after %v", oid, last)
					}
					last = oid
				}
			}
		}},
		rule{name: "new oids are greater than every stored one", run: func(e *env) {
			const stored = storage.OID(1 << 40)
			e.commit(objs(stored, "far away"))
			if got := e.newOIDs(1)[0]; got <= stored {
				e.Fatalf("NewOIDs returned %v, though %v is stored", got, stored)
			}
		}},
		rule{name: "new oids are greater than every restored one", run: func(e *env) {
			const restored = storage.OID(1 << 41)
			tid := testTID(1)
			e.transact(storage.Meta{TID: tid}, func(txn storage.Txn) error {
				return txn.Restore(e.ctx, storage.Record{OID: restored, TID: tid, Data: []byte("far away")})
			})
			if got := e.newOIDs(1)[0]; got <= restored {
				e.Fatalf("NewOIDs returned %v, though %v is stored", got, restored)
			}
		}},
		rule{name: "an oid that leaves no greater ones is refused for a new object", run: func(e *env) {
			last := e.commit(objs(1, "x"))
			txn := e.begin(storage.Meta{})
			wantRejected[*storage.InvalidError](e, txn, txn.Store(e.ctx, 1<<64-1, 0, []byte("y")))
			e.wantUntouched(last, 1<<64-1)
			if got := e.newOIDs(1)[0]; got > storage.MaxGivenOID {
				e.Errorf("NewOIDs returned %v after that", got)
			}
		}},
		rule{name: "concurrent callers never get the same oid", run: concurrentOIDs},
	)
}

func (e *env) newOIDs(n int) []storage.OID {
	e.Helper()
	oids, err := e.s.NewOIDs(e.ctx, n)
	e.must("NewOIDs", err)
	if len(oids) != n {
		e.Fatalf("NewOIDs(%d) returned %d oids", n, len(oids))
	}
	return oids
}

func concurrentOIDs(e *env) {
	var (
		mu    sync.Mutex
		taken = map[storage.OID]int{}
	)
	e.must("NewOIDs", inParallel(8, func(int) error {
		for n := range 20 {
			oids, err := e.s.NewOIDs(e.ctx, n+1)
			if err != nil {
				return err
			}
			mu.Lock()
			for _, oid := range oids {
				taken[oid]++
			}
			mu.Unlock()
		}
		return nil
	}))
	for oid, times := range taken {
		if times > 1 || oid == 0 {
			e.Errorf("oid %v was allocated %d times", oid, times)
		}
	}
	if want := 8 * 210; len(taken) != want {
		e.Errorf("%d oids were allocated, want %d", len(taken), want)
	}
}

// testTID returns the nth of a fixed, ascending series of tids. All are earlier than any tid that a
// storage derives from its clock.
func testTID(n int) storage.TID {
	start := time.Date(2007, time.March, 14, 9, 26, 53, 0, time.UTC)
	return storage.TIDFromTime(start.Add(time.Duration(n) * time.Hour))
}

func tidRules() []rule {
	return subject("tids", needs{},
		rule{name: "a tid that was given is used as it is", run: func(e *env) {
			for n := range 3 {
				want := testTID(n) + storage.TID(n) // arbitrary low bits
				got := e.transact(storage.Meta{TID: want}, func(txn storage.Txn) error {
					return txn.Store(e.ctx, storage.OID(n+1), 0, []byte("x"))
				})
				if got != want {
					e.Fatalf("Finish returned %v, want %v", got, want)
				}
				e.wantLast(want)
				e.wantLoad(storage.OID(n+1), want+1, "x", want, 0)
			}
		}},
		rule{name: "a given tid must be later than the last", run: func(e *env) {
			last := e.transact(storage.Meta{TID: testTID(5)}, func(txn storage.Txn) error {
				return txn.Store(e.ctx, 1, 0, []byte("x"))
			})
			for _, tid := range []storage.TID{last, last - 1, testTID(1), 1} {
				txn := e.begin(storage.Meta{TID: tid})
				e.must("Store", txn.Store(e.ctx, 2, 0, []byte("y")))
				got := failedVote[*storage.TIDOrderError](e, txn)
				if want := (storage.TIDOrderError{TID: tid, Last: last}); *got != want {
					e.Errorf("got %+v, want %+v", *got, want)
				}
			}
			e.wantUntouched(last, 2)
		}},
		rule{name: "a given tid is compared when it votes, not when it begins", run: func(e *env) {
			early := e.begin(storage.Meta{TID: testTID(5)})
			e.must("Store", early.Store(e.ctx, 2, 0, []byte("y")))
			last := e.commit(objs(1, "x"))
			failedVote[*storage.TIDOrderError](e, early)
			e.wantUntouched(last, 2)
		}},
		rule{name: "tids rise strictly, however fast the commits", run: func(e *env) {
			var last storage.TID
			for range 50 {
				tid := e.transact(storage.Meta{}, func(storage.Txn) error { return nil })
				if tid <= last {
					e.Fatalf("tid %v follows %v", tid, last)
				}
				last = tid
			}
		}},
		rule{name: "tids rise strictly after one from the future", run: func(e *env) {
			future := storage.TIDFromTime(time.Now().Add(5 * time.Minute))
			e.transact(storage.Meta{TID: future}, func(txn storage.Txn) error {
				return txn.Store(e.ctx, 1, 0, []byte("x"))
			})
			last, next := future, storage.TID(0)
			for range 3 {
				tid := e.commit(objs(1, "y"))
				if tid <= last {
					e.Fatalf("tid %v follows %v", tid, last)
				}
				if last == future {
					next = tid
				}
				last = tid
			}
			e.wantLoad(1, future+1, "x", future, next)
		}},
		rule{name: "a given tid that leaves no later ones is refused", run: func(e *env) {
			last := e.commit(objs(1, "x"))
			for _, tid := range []storage.TID{storage.MaxGivenTID + 1, storage.MaxTID - 1, storage.MaxTID, 1<<64 - 1} {
				_, err := e.s.Begin(e.ctx, storage.Meta{TID: tid})
				wantErr[*storage.InvalidError](e, "Begin", err)
			}
			e.wantUntouched(last, 2)
			e.commit(objs(1, "y"))
		}},
		rule{name: "a chosen tid is close to the time of the commit", run: func(e *env) {
			before := time.Now().Add(-time.Minute)
			at := e.commit(objs(1, "x")).Time()
			if after := time.Now().Add(time.Minute); at.Before(before) || at.After(after) {
				e.Errorf("the tid's time is %v, the commit was between %v and %v", at, before, after)
			}
		}},
		rule{name: "an aborted transaction uses up no tid", run: func(e *env) {
			tid := testTID(2)
			for range 2 {
				txn := e.begin(storage.Meta{TID: tid})
				e.must("Store", txn.Store(e.ctx, 1, 0, []byte("never")))
				_, err := txn.Vote(e.ctx)
				e.must("Vote", err)
				e.abort(txn)
			}
			e.transact(storage.Meta{TID: tid}, func(txn storage.Txn) error {
				return txn.Store(e.ctx, 1, 0, []byte("x"))
			})
			e.wantLoad(1, storage.MaxTID, "x", tid, 0)
		}},
	)
}

func metaRules() []rule {
	return subject("metadata", needs{},
		rule{name: "metadata is preserved byte for byte", run: func(e *env) {
			var want []LogTransaction
			for i, meta := range sampleMetas() {
				oid := storage.OID(i + 1)
				tid := e.transact(meta, func(txn storage.Txn) error { return txn.Store(e.ctx, oid, 0, []byte("x")) })
				status := meta.Status
				if status == 0 {
					status = storage.StatusNormal
				}
				want = append(want, LogTransaction{
					TID: tid, Status: string(rune(status)), User: string(meta.User),
					Description: string(meta.Description), Extension: string(meta.Extension),
					Records: []LogRecord{{OID: oid, TID: tid, Data: "x"}},
				})
			}
			if diff := cmp.Diff(want, e.log(e.s)); diff != "" {
				e.Errorf("the log differs (-want +got):\n%s", diff)
			}
		}},
		rule{name: "metadata of 65535 bytes is kept", run: func(e *env) {
			long := longestMeta()
			e.transact(long, func(txn storage.Txn) error { return txn.Store(e.ctx, 1, 0, []byte("x")) })
			got := e.logOf(1)[0]
			if got.User != string(long.User) || got.Description != string(long.Description) || got.Extension != string(long.Extension) {
				e.Errorf("%d+%d+%d bytes of metadata were returned as different %d+%d+%d bytes", len(long.User), len(long.Description),
					len(long.Extension), len(got.User), len(got.Description), len(got.Extension))
			}
		}},
		rule{name: "metadata of 65536 bytes is invalid", run: func(e *env) {
			tooLong := bytes.Repeat([]byte("x"), storage.MaxMetaBytes+1)
			for _, meta := range []storage.Meta{{User: tooLong}, {Description: tooLong}, {Extension: tooLong}} {
				e.wantInvalidMeta(meta)
			}
		}},
		rule{name: "an unknown status is invalid", run: func(e *env) {
			for _, status := range []storage.TxnStatus{'c', 'u', 'x', 1, 255} {
				e.wantInvalidMeta(storage.Meta{Status: status})
			}
		}},
	)
}

func (e *env) wantInvalidMeta(meta storage.Meta) {
	e.Helper()
	txn, err := e.s.Begin(e.ctx, meta)
	if err == nil {
		e.abort(txn)
	}
	wantErr[*storage.InvalidError](e, "Begin", err)
}

// sampleMetas returns metadata whose extensions are pickled dictionaries, as ZODB writes them.
func sampleMetas() []storage.Meta {
	return []storage.Meta{
		{},
		{User: []byte(" admin"), Description: []byte("/news/today\n\nedited")},
		{User: []byte("j\xc3\xb6rg"), Description: []byte("\x00\xff not text"), Status: storage.StatusNormal},
		{Extension: []byte("\x80\x03}X\x04\x00\x00\x00noteX\x02\x00\x00\x00his.")},
		{User: []byte("u"), Description: []byte("packed"), Status: storage.StatusPacked},
	}
}

func longestMeta() storage.Meta {
	fill := func(pattern string) []byte {
		return bytes.Repeat([]byte(pattern), storage.MaxMetaBytes)[:storage.MaxMetaBytes]
	}
	// The extension is a pickled dictionary with one long binary value.
	head, tail := "\x80\x03}X\x01\x00\x00\x00kB", "s."
	n := storage.MaxMetaBytes - len(head) - 4 - len(tail)
	extension := append([]byte(head), byte(n), byte(n>>8), byte(n>>16), byte(n>>24))
	extension = append(extension, bytes.Repeat([]byte("v"), n)...)
	return storage.Meta{User: fill("user "), Description: fill("description "), Extension: append(extension, tail...)}
}
