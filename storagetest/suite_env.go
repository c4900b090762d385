package storagetest

import (
	"context"
	"errors"
	"reflect"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// env is the environment of a case: its test, a new empty storage, and a context with a timeout.
// Its methods fail the test and must be called from the test's goroutine.
type env struct {
	testing.TB
	f       Fixture
	timeout time.Duration
	ctx     context.Context // expires after timeout
	s       storage.Storage
}

// open opens one more empty storage and closes it at the end.
func (e *env) open() storage.Storage {
	e.Helper()
	return e.closeAtCleanup(e.f.Open(e.TB))
}

// reopen closes e.s and opens its data again.
func (e *env) reopen() {
	e.Helper()
	e.s = e.closeAtCleanup(e.f.Reopen(e.TB, e.s))
}

func (e *env) closeAtCleanup(s storage.Storage) storage.Storage {
	e.Cleanup(func() {
		if err := s.Close(); err != nil && !e.Failed() {
			e.Errorf("Close: %v", err)
		}
	})
	return s
}

func (e *env) must(what string, err error) {
	e.Helper()
	if err != nil {
		e.Fatalf("%s: %v", what, err)
	}
}

// begin begins a transaction that is aborted at the end, if it is still open.
func (e *env) begin(meta storage.Meta) storage.Txn {
	e.Helper()
	txn, err := e.s.Begin(e.ctx, meta)
	e.must("Begin", err)
	e.Cleanup(func() { _ = txn.Abort(context.WithoutCancel(e.ctx)) })
	return txn
}

// staged begins a transaction and stages objects in it, see stage.
func (e *env) staged(objects map[storage.OID]string) storage.Txn {
	e.Helper()
	txn := e.begin(storage.Meta{})
	e.must("Store", stage(e.ctx, e.s, txn, objects))
	return txn
}

// voted is staged and a vote, so that the transaction holds the commit lock.
func (e *env) voted(objects map[storage.OID]string) (storage.Txn, storage.Vote) {
	e.Helper()
	txn := e.staged(objects)
	vote, err := txn.Vote(e.ctx)
	e.must("Vote", err)
	return txn, vote
}

// wantVotedTID checks that the vote's tid, if it has one, is the tid that Finish returned.
func (e *env) wantVotedTID(vote storage.Vote, tid storage.TID) {
	e.Helper()
	if vote.TID != 0 && vote.TID != tid {
		e.Errorf("Vote announced tid %v, but Finish returned %v", vote.TID, tid)
	}
}

func (e *env) finish(txn storage.Txn) storage.TID {
	e.Helper()
	tid, err := txn.Finish(e.ctx)
	e.must("Finish", err)
	return tid
}

func (e *env) abort(txn storage.Txn) {
	e.Helper()
	e.must("Abort", txn.Abort(e.ctx))
}

func (e *env) commit(objects map[storage.OID]string) storage.TID {
	e.Helper()
	return e.transact(storage.Meta{}, func(txn storage.Txn) error {
		return stage(e.ctx, e.s, txn, objects)
	})
}

// transact commits what fill stages.
func (e *env) transact(meta storage.Meta, fill func(storage.Txn) error) storage.TID {
	e.Helper()
	tid, err := transact(e.ctx, e.s, meta, fill)
	e.must("commit", err)
	return tid
}

// delete commits the deletion of oid at its current revision serial.
func (e *env) delete(oid storage.OID, serial storage.TID) storage.TID {
	e.Helper()
	return e.transact(storage.Meta{}, func(txn storage.Txn) error {
		return txn.Delete(e.ctx, oid, serial)
	})
}

func (e *env) lastTID() storage.TID {
	e.Helper()
	tid, err := e.s.LastTID(e.ctx)
	e.must("LastTID", err)
	return tid
}

// wantLast checks the last tid.
func (e *env) wantLast(want storage.TID) {
	e.Helper()
	if got := e.lastTID(); got != want {
		e.Fatalf("LastTID = %v, want %v", got, want)
	}
}

// wantLoad checks the data and tids of a revision.
func (e *env) wantLoad(oid storage.OID, before storage.TID, data string, serial, next storage.TID) {
	e.Helper()
	rev, err := e.s.LoadBefore(e.ctx, oid, before)
	if err != nil {
		e.Fatalf("LoadBefore(%v, %v): %v", oid, before, err)
	}
	if string(rev.Data) != data || rev.Serial != serial || rev.Next != next {
		e.Fatalf("LoadBefore(%v, %v) = %q serial %v next %v, want %q serial %v next %v",
			oid, before, rev.Data, rev.Serial, rev.Next, data, serial, next)
	}
}

// wantCurrent checks the current revision's data.
func (e *env) wantCurrent(oid storage.OID, data string) {
	e.Helper()
	rev, err := e.s.LoadBefore(e.ctx, oid, storage.MaxTID)
	if err != nil {
		e.Fatalf("LoadBefore(%v): %v", oid, err)
	}
	if string(rev.Data) != data || rev.Next != 0 {
		e.Fatalf("LoadBefore(%v) = %q next %v, want the current revision %q", oid, rev.Data, rev.Next, data)
	}
}

// wantNotFound checks that oid has no revision before the tid.
func (e *env) wantNotFound(oid storage.OID, before storage.TID) *storage.NotFoundError {
	e.Helper()
	rev, err := e.s.LoadBefore(e.ctx, oid, before)
	if err == nil {
		e.Fatalf("LoadBefore(%v, %v) = %q serial %v, want *NotFoundError", oid, before, rev.Data, rev.Serial)
	}
	notFound := wantErr[*storage.NotFoundError](e, "LoadBefore", err)
	if notFound.OID != oid {
		e.Fatalf("LoadBefore(%v) returns a *NotFoundError about %v", oid, notFound.OID)
	}
	return notFound
}

// wantLockFree checks that the commit lock is free, by voting on an empty transaction and aborting
// it.
func (e *env) wantLockFree() {
	e.Helper()
	txn := e.begin(storage.Meta{})
	if _, err := txn.Vote(e.ctx); err != nil {
		e.Fatalf("the commit lock is not free: Vote of an empty transaction: %v", err)
	}
	e.abort(txn)
}

// wantUntouched checks that the last tid is still last, that the lock is free, and that oid was
// never stored.
func (e *env) wantUntouched(last storage.TID, oid storage.OID) {
	e.Helper()
	e.wantLockFree()
	e.wantLast(last)
	e.wantNotFound(oid, storage.MaxTID)
}

// failedVote votes and expects an error of type E, which must have freed the lock.
func failedVote[E error](e *env, txn storage.Txn) E {
	e.Helper()
	_, err := txn.Vote(e.ctx)
	got := wantErr[E](e, "Vote", err)
	e.wantLockFree()
	return got
}

// wantRejected expects an error of type E either in stageErr, the result of a staging call, or from
// the vote. The contract allows both.
func wantRejected[E error](e *env, txn storage.Txn, stageErr error) E {
	e.Helper()
	err := stageErr
	if err == nil {
		_, err = txn.Vote(e.ctx)
	}
	got := wantErr[E](e, "staging and voting", err)
	e.abort(txn)
	e.wantLockFree()
	return got
}

// wantErr fails unless err is of type E, which it returns.
func wantErr[E error](t testing.TB, what string, err error) E {
	t.Helper()
	got, ok := errors.AsType[E](err)
	if !ok {
		t.Fatalf("%s: got error %v (%T), want %v", what, err, err, reflect.TypeFor[E]())
	}
	return got
}

// inParallel runs n goroutines, waits for them, and returns all their errors.
func inParallel(n int, run func(i int) error) error {
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { errs[i] = run(i) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// objs returns a map with one object.
func objs(oid storage.OID, data string) map[storage.OID]string {
	return map[storage.OID]string{oid: data}
}
