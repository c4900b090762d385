package storagetest

import (
	"context"
	"strings"

	"github.com/zeoraid/raidstorage/storage"
)

func commitRules() []rule {
	return subject("commit", needs{},
		rule{name: "nothing is visible before finish and all of it after", run: func(e *env) {
			before := e.commit(map[storage.OID]string{1: "a", 2: "b"})
			txn := e.staged(map[storage.OID]string{1: "a2", 2: "b2", 3: "c"})
			unseen := func(when string) {
				e.wantLoad(1, storage.MaxTID, "a", before, 0)
				e.wantLoad(2, storage.MaxTID, "b", before, 0)
				e.wantNotFound(3, storage.MaxTID)
				e.wantLast(before)
				if n := len(e.log(e.s)); n != 1 {
					e.Fatalf("%s the log has %d transactions, want 1", when, n)
				}
			}
			unseen("after staging")
			_, err := txn.Vote(e.ctx)
			e.must("Vote", err)
			unseen("after vote")
			after := e.finish(txn)
			e.wantLoad(1, storage.MaxTID, "a2", after, 0)
			e.wantLoad(2, storage.MaxTID, "b2", after, 0)
			e.wantLoad(3, storage.MaxTID, "c", after, 0)
			e.wantLoad(1, after, "a", before, after)
			e.wantLast(after)
		}},
		rule{name: "aborting at any step leaves no trace", run: abortAtEveryStep},
		rule{name: "aborting after finish has no effect", run: func(e *env) {
			txn, _ := e.voted(objs(1, "a"))
			tid := e.finish(txn)
			e.abort(txn)
			e.abort(txn)
			e.wantLoad(1, storage.MaxTID, "a", tid, 0)
			e.wantLockFree()
		}},
		rule{name: "aborting after a failed vote is safe", run: func(e *env) {
			first := e.commit(objs(1, "a"))
			txn := e.begin(storage.Meta{})
			e.must("Store", txn.Store(e.ctx, 1, first+1, []byte("b")))
			failedVote[*storage.ConflictError](e, txn)
			// Another transaction may hold the lock by now, and must keep it.
			other, _ := e.voted(objs(2, "other"))
			e.abort(txn)
			e.abort(txn)
			e.finish(other)
			e.wantCurrent(1, "a")
			e.wantCurrent(2, "other")
		}},
		rule{name: "aborting with a canceled context still releases the lock", run: func(e *env) {
			txn, _ := e.voted(objs(1, "a"))
			ended, cancel := context.WithCancel(e.ctx)
			cancel()
			_ = txn.Abort(ended) // callers defer Abort and ignore its result
			e.wantUntouched(0, 1)
		}},
		rule{name: "a transaction without changes commits", run: func(e *env) {
			first := e.commit(objs(1, "a"))
			txn, _ := e.voted(nil)
			if tid := e.finish(txn); tid <= first {
				e.Errorf("the empty transaction got tid %v after %v", tid, first)
			}
			e.wantCurrent(1, "a")
			e.wantLockFree()
		}},
		rule{name: "the vote changes nothing by itself", run: func(e *env) {
			_, vote := e.voted(map[storage.OID]string{1: "a", 2: "b"})
			if len(vote.Changed) != 0 {
				e.Errorf("Vote.Changed = %v for plain stores, want none", vote.Changed)
			}
		}},
		rule{name: "data of length 0 is invalid", run: func(e *env) {
			for _, data := range [][]byte{nil, {}} {
				txn := e.begin(storage.Meta{})
				wantRejected[*storage.InvalidError](e, txn, txn.Store(e.ctx, 1, 0, data))
			}
			e.wantUntouched(0, 1)
		}},
		rule{name: "many transactions can be open at the same time", run: func(e *env) {
			var txns []storage.Txn
			for i := range 20 {
				txns = append(txns, e.staged(objs(storage.OID(i+1), "x")))
			}
			for i := len(txns) - 1; i >= 0; i-- {
				_, err := txns[i].Vote(e.ctx)
				e.must("Vote", err)
				e.finish(txns[i])
			}
			if n := len(e.log(e.s)); n != 20 {
				e.Errorf("the log has %d transactions, want 20", n)
			}
		}},
	)
}

// abortAtEveryStep aborts after Begin, after each kind of staging call, and after the vote.
func abortAtEveryStep(e *env) {
	serial := e.commit(map[storage.OID]string{1: "a", 2: "b", 3: "c"})
	steps := []func(storage.Txn) error{
		func(storage.Txn) error { return nil },
		func(txn storage.Txn) error { return txn.Store(e.ctx, 1, serial, []byte("a2")) },
		func(txn storage.Txn) error { return txn.Store(e.ctx, 9, 0, []byte("new")) },
		func(txn storage.Txn) error { return txn.Delete(e.ctx, 2, serial) },
		func(txn storage.Txn) error { return txn.CheckCurrent(e.ctx, 3, serial) },
		func(txn storage.Txn) error { _, err := txn.Vote(e.ctx); return err },
	}
	before, err := Dump(e.s)
	e.must("Dump", err)
	for n := range steps {
		txn := e.begin(storage.Meta{})
		for i, step := range steps[:n+1] {
			if err := step(txn); err != nil {
				e.Fatalf("step %d: %v", i, err)
			}
		}
		e.abort(txn)
		e.abort(txn)
		e.wantUntouched(serial, 9)
		e.wantLoad(1, storage.MaxTID, "a", serial, 0)
		e.wantLoad(2, storage.MaxTID, "b", serial, 0)
	}
	if after, err := Dump(e.s); err != nil || after != before {
		e.Errorf("aborts changed the log from\n%s\nto\n%s (%v)", before, after, err)
	}
}

func conflictRules() []rule {
	return subject("conflict", needs{},
		rule{name: "storing over a revision that is not current conflicts", run: func(e *env) {
			first := e.commit(objs(1, "a"))
			second := e.commit(objs(1, "b"))
			txn := e.begin(storage.Meta{})
			e.must("Store", txn.Store(e.ctx, 1, first, []byte("c")))
			e.must("Store", txn.Store(e.ctx, 2, 0, []byte("new")))
			e.wantConflict(txn, 1, second, first)
			e.wantCurrent(1, "b")
			e.wantUntouched(second, 2)
		}},
		rule{name: "storing an object as new conflicts if it exists", run: func(e *env) {
			first := e.commit(objs(1, "a"))
			txn := e.begin(storage.Meta{})
			e.must("Store", txn.Store(e.ctx, 1, 0, []byte("b")))
			e.wantConflict(txn, 1, first, 0)
		}},
		rule{name: "storing over a future revision conflicts", run: func(e *env) {
			first := e.commit(objs(1, "a"))
			txn := e.begin(storage.Meta{})
			e.must("Store", txn.Store(e.ctx, 1, first+1, []byte("b")))
			e.wantConflict(txn, 1, first, first+1)
		}},
		rule{name: "a conflict is found when the transaction votes, not when it stores", run: func(e *env) {
			first := e.commit(objs(1, "a"))
			txn := e.begin(storage.Meta{})
			e.must("Store", txn.Store(e.ctx, 1, first, []byte("mine")))
			second := e.commit(objs(1, "theirs"))
			e.wantConflict(txn, 1, second, first)
			e.wantLoad(1, storage.MaxTID, "theirs", second, 0)
		}},
		rule{name: "an unknown oid is stored regardless of the serial", run: func(e *env) {
			tid := e.transact(storage.Meta{}, func(txn storage.Txn) error {
				return txn.Store(e.ctx, 7, testTID(3), []byte("x"))
			})
			e.wantLoad(7, storage.MaxTID, "x", tid, 0)
		}},
		rule{name: "the last of several changes to one oid wins", run: func(e *env) {
			first := e.commit(objs(1, "a"))
			second := e.transact(storage.Meta{}, func(txn storage.Txn) error {
				e.must("Store", txn.Store(e.ctx, 1, first, []byte("b")))
				e.must("Store", txn.Store(e.ctx, 2, 0, []byte("new b")))
				e.must("Store", txn.Store(e.ctx, 2, 0, []byte("new c")))
				return txn.Store(e.ctx, 1, first, []byte("c"))
			})
			e.wantLoad(1, storage.MaxTID, "c", second, 0)
			e.wantLoad(1, second, "a", first, second)
			e.wantLoad(2, storage.MaxTID, "new c", second, 0)
			for _, rec := range e.logOf(2)[1].Records {
				if rec.Data != "c" && rec.Data != "new c" {
					e.Errorf("the log has the record %v, which was changed again", rec)
				}
			}
		}},
		rule{name: "a dependency on the current revision holds", run: func(e *env) {
			first := e.commit(objs(1, "a"))
			second := e.transact(storage.Meta{}, func(txn storage.Txn) error {
				e.must("CheckCurrent", txn.CheckCurrent(e.ctx, 1, first))
				return txn.Store(e.ctx, 2, 0, []byte("depends on 1"))
			})
			e.wantLoad(1, storage.MaxTID, "a", first, 0)
			e.wantLoad(2, storage.MaxTID, "depends on 1", second, 0)
		}},
		rule{name: "a dependency on an old revision is a read conflict", run: func(e *env) {
			first := e.commit(objs(1, "a"))
			txn := e.begin(storage.Meta{})
			e.must("CheckCurrent", txn.CheckCurrent(e.ctx, 1, first))
			e.must("Store", txn.Store(e.ctx, 2, 0, []byte("depends on 1")))
			second := e.commit(objs(1, "b"))
			got := failedVote[*storage.ReadConflictError](e, txn)
			if want := (storage.ReadConflictError{OID: 1, Committed: second, Read: first}); *got != want {
				e.Errorf("got %+v, want %+v", *got, want)
			}
			e.wantUntouched(second, 2)
		}},
		rule{name: "a dependency on a missing object is not found", run: func(e *env) {
			txn := e.begin(storage.Meta{})
			err := txn.CheckCurrent(e.ctx, 9, testTID(1))
			if got := wantRejected[*storage.NotFoundError](e, txn, err); got.OID != 9 {
				e.Errorf("the error is about %v, want 9", got.OID)
			}
		}},
		rule{name: "deleting a revision that is not current conflicts", run: func(e *env) {
			first := e.commit(objs(1, "a"))
			second := e.commit(objs(1, "b"))
			txn := e.begin(storage.Meta{})
			e.must("Delete", txn.Delete(e.ctx, 1, first))
			e.wantConflict(txn, 1, second, first)
			e.wantCurrent(1, "b")
		}},
		rule{name: "a deleted object can be deleted again", run: func(e *env) {
			first := e.commit(objs(1, "a"))
			deleted := e.delete(1, first)
			txn := e.begin(storage.Meta{})
			e.must("Delete", txn.Delete(e.ctx, 1, first))
			e.wantConflict(txn, 1, deleted, first)
			again := e.delete(1, deleted)
			e.wantNotFound(1, storage.MaxTID)
			e.wantLoad(1, deleted, "a", first, deleted)
			e.wantLast(again)
		}},
		rule{name: "deleting a missing object is not found", run: func(e *env) {
			txn := e.begin(storage.Meta{})
			err := txn.Delete(e.ctx, 9, testTID(1))
			if got := wantRejected[*storage.NotFoundError](e, txn, err); got.OID != 9 {
				e.Errorf("the error is about %v, want 9", got.OID)
			}
			e.wantUntouched(0, 9)
		}},
		rule{name: "storing over a deletion that the caller did not see conflicts", run: func(e *env) {
			first := e.commit(objs(1, "a"))
			txn := e.begin(storage.Meta{})
			e.must("Store", txn.Store(e.ctx, 1, first, []byte("b")))
			deleted := e.delete(1, first)
			e.wantConflict(txn, 1, deleted, first)
			e.wantNotFound(1, storage.MaxTID)
		}},
	)
}

// wantConflict expects the vote to fail with exactly this conflict.
func (e *env) wantConflict(txn storage.Txn, oid storage.OID, committed, read storage.TID) {
	e.Helper()
	got := failedVote[*storage.ConflictError](e, txn)
	if want := (storage.ConflictError{OID: oid, Committed: committed, Read: read}); *got != want {
		e.Errorf("got %+v, want %+v", *got, want)
	}
}

func stateRules() []rule {
	return subject("transaction state", needs{},
		rule{name: "finishing without a vote is refused and commits nothing", run: func(e *env) {
			txn := e.staged(objs(1, "a"))
			_, err := txn.Finish(e.ctx)
			wantErr[*storage.TxnStateError](e, "Finish", err)
			e.abort(txn)
			e.wantUntouched(0, 1)
		}},
		rule{name: "a second vote is refused", run: func(e *env) {
			txn, _ := e.voted(objs(1, "a"))
			_, err := txn.Vote(e.ctx)
			wantErr[*storage.TxnStateError](e, "Vote", err)
			e.abort(txn)
			e.wantUntouched(0, 1)
		}},
		rule{name: "nothing can be staged after the vote", run: func(e *env) {
			serial := e.commit(objs(1, "a"))
			for name, call := range stagingCalls(e, serial) {
				txn, _ := e.voted(objs(2, "b"))
				wantErr[*storage.TxnStateError](e, name, call(txn))
				e.abort(txn)
				e.wantUntouched(serial, 2)
			}
		}},
		rule{name: "an aborted transaction refuses everything", run: func(e *env) {
			e.wantEnded(func() storage.Txn {
				txn := e.staged(objs(2, "b"))
				e.abort(txn)
				return txn
			})
			e.wantNotFound(2, storage.MaxTID)
		}},
		rule{name: "a transaction aborted after its vote refuses everything", run: func(e *env) {
			e.wantEnded(func() storage.Txn {
				txn, _ := e.voted(objs(2, "b"))
				e.abort(txn)
				return txn
			})
			e.wantNotFound(2, storage.MaxTID)
		}},
		rule{name: "a finished transaction refuses everything", run: func(e *env) {
			e.wantEnded(func() storage.Txn {
				txn, _ := e.voted(objs(2, "b"))
				e.finish(txn)
				return txn
			})
		}},
		rule{name: "a transaction whose vote failed refuses everything", run: func(e *env) {
			serial := e.commit(objs(2, "b"))
			e.wantEnded(func() storage.Txn {
				txn := e.begin(storage.Meta{})
				e.must("Store", txn.Store(e.ctx, 2, serial+1, []byte("c")))
				failedVote[*storage.ConflictError](e, txn)
				return txn
			})
			e.wantCurrent(2, "b")
		}},
	)
}

// stagingCalls returns every staging method that the storage offers, by name.
func stagingCalls(e *env, serial storage.TID) map[string]func(storage.Txn) error {
	calls := map[string]func(storage.Txn) error{
		"Store":        func(txn storage.Txn) error { return txn.Store(e.ctx, 1, serial, []byte("late")) },
		"Delete":       func(txn storage.Txn) error { return txn.Delete(e.ctx, 1, serial) },
		"CheckCurrent": func(txn storage.Txn) error { return txn.CheckCurrent(e.ctx, 1, serial) },
		"Restore": func(txn storage.Txn) error {
			return txn.Restore(e.ctx, storage.Record{OID: 1, Data: []byte("late")})
		},
	}
	if e.f.Capabilities.Has(Undoer) {
		calls["Undo"] = func(txn storage.Txn) error { return storage.Undo(e.ctx, txn, serial) }
	}
	if e.f.Capabilities.Has(BlobLoader) {
		calls["StoreBlob"] = func(txn storage.Txn) error {
			return storage.StoreBlob(e.ctx, txn, 1, serial, []byte("late"), strings.NewReader("blob"))
		}
	}
	return calls
}

// wantEnded checks each method on a separate ended transaction, which make returns.
func (e *env) wantEnded(make func() storage.Txn) {
	e.Helper()
	calls := stagingCalls(e, 0)
	calls["Vote"] = func(txn storage.Txn) error { _, err := txn.Vote(e.ctx); return err }
	calls["Finish"] = func(txn storage.Txn) error { _, err := txn.Finish(e.ctx); return err }
	for name, call := range calls {
		txn := make()
		wantErr[*storage.TxnStateError](e, name+" after the end", call(txn))
		e.must("Abort after the end", txn.Abort(e.ctx))
		e.wantLockFree()
	}
}

// startFinishRules cover the optional [storage.FinishStarter].
func startFinishRules() []rule {
	return subject("started finishes", needs{},
		rule{name: "the next vote is ordered after them, and they are visible once awaited", run: func(e *env) {
			var waits []func(context.Context) error
			var last storage.TID
			for n := range 3 {
				tid := testTID(n + 1)
				wait, vote := e.startFinish(tid, storage.OID(n+1))
				if wait == nil {
					return
				}
				if vote.Last != last {
					e.Errorf("transaction %v votes after %v, want %v", tid, vote.Last, last)
				}
				waits, last = append(waits, wait), tid
			}
			for i := len(waits) - 1; i >= 0; i-- { // the order of the waits must not matter
				e.must("wait", waits[i](e.ctx))
				e.wantLoad(storage.OID(i+1), storage.MaxTID, "x", testTID(i+1), 0)
			}
			e.wantLast(last)
			if n := len(e.log(e.s)); n != len(waits) {
				e.Errorf("the log has %d transactions, want %d", n, len(waits))
			}
		}},
		rule{name: "votes detect conflicts with them", run: func(e *env) {
			wait, _ := e.startFinish(testTID(1), 1)
			if wait == nil {
				return
			}
			txn := e.begin(storage.Meta{})
			e.must("Store", txn.Store(e.ctx, 1, 0, []byte("y")))
			e.wantConflict(txn, 1, testTID(1), 0)
			e.must("wait", wait(e.ctx))
		}},
		rule{name: "they are committed even if the caller stops waiting", run: func(e *env) {
			wait, _ := e.startFinish(testTID(1), 1)
			if wait == nil {
				return
			}
			ctx, cancel := context.WithCancel(e.ctx)
			cancel()
			_ = wait(ctx) // the finish may have completed already
			e.commit(objs(2, "behind it"))
			e.wantLoad(1, storage.MaxTID, "x", testTID(1), 0)
		}},
		rule{name: "Close waits for them", needs: needs{reopen: true}, run: func(e *env) {
			if wait, _ := e.startFinish(testTID(1), 1); wait == nil {
				return
			}
			e.reopen()
			e.wantLoad(1, storage.MaxTID, "x", testTID(1), 0)
			e.wantLast(testTID(1))
		}},
	)
}

// startFinish starts the commit of a new object and returns the function that waits for it, or nil
// if the storage's transactions are not FinishStarters.
func (e *env) startFinish(tid storage.TID, oid storage.OID) (func(context.Context) error, storage.Vote) {
	e.Helper()
	txn := e.begin(storage.Meta{TID: tid})
	starter, ok := txn.(storage.FinishStarter)
	if !ok {
		return nil, storage.Vote{}
	}
	e.must("Store", txn.Store(e.ctx, oid, 0, []byte("x")))
	vote, err := txn.Vote(e.ctx)
	e.must("Vote", err)
	wait, err := starter.StartFinish(e.ctx)
	e.must("StartFinish", err)
	_, err = txn.Vote(e.ctx)
	wantErr[*storage.TxnStateError](e, "Vote after StartFinish", err)
	return wait, vote
}

func prevalidationRules() []rule {
	return subject("pre-validated votes", needs{}, rule{name: "a pre-validated vote succeeds", run: func(e *env) {
		first := e.commit(map[storage.OID]string{1: "a", 2: "b", 3: "c"})
		second := e.commit(objs(2, "b2"))
		e.delete(3, first)
		for oid := range storage.OID(5) {
			for _, serial := range []storage.TID{0, first, second} {
				e.checkPrevalidation(storage.Plan{OID: oid, Serial: serial})
				e.checkPrevalidation(storage.Plan{OID: oid, Serial: serial, Check: true})
			}
		}
		if e.prevalidates(opaqueWrapper{e.s}, nil) {
			e.Errorf("a vote on a different storage was pre-validated")
		}
	}})
}

// prevalidates reports whether the storage accepts plans as a Reserver.
func (e *env) prevalidates(voter storage.Storage, plans []storage.Plan) bool {
	r, err := storage.Can[storage.Reserver](e.s)
	if err != nil {
		return false
	}
	got, err := r.Reserve(e.ctx, voter, plans, 1000)
	if err != nil {
		return false
	}
	defer got.Release()
	if last, err := e.s.LastTID(e.ctx); err != nil || got.Last != last {
		e.Errorf("Reserve reported the last tid %v, want %v (%v)", got.Last, last, err)
	}
	return len(got.Rejected) == 0
}

// checkPrevalidation checks that a vote on p succeeds if the storage has accepted or prepared it.
func (e *env) checkPrevalidation(p storage.Plan) {
	accepted := e.prevalidates(e.s, []storage.Plan{p})
	txn := e.begin(storage.Meta{})
	defer e.abort(txn)
	var err error
	if p.Check {
		err = txn.CheckCurrent(e.ctx, p.OID, p.Serial)
	} else {
		err = txn.Store(e.ctx, p.OID, p.Serial, []byte("x"))
	}
	if preparer, ok := txn.(storage.PrepareTxn); ok && err == nil {
		accepted, err = preparer.Prepare(e.ctx)
	}
	if accepted && err == nil {
		_, err = txn.Vote(e.ctx)
	}
	if accepted && err != nil {
		e.Errorf("%+v was pre-validated but rejected: %v", p, err)
	}
}

// opaqueWrapper wraps a storage and hides its optional interfaces.
type opaqueWrapper struct{ storage.Storage }
