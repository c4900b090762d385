package storagetest

import (
	"context"

	"github.com/zeoraid/raidstorage"
)

// startRules are about finishes that are started and waited for later. They concern storages whose
// transactions can do that; it may be left out.
func startRules() []rule {
	return subject("started finishes", needs{},
		rule{name: "the next vote is ordered after them, and they are visible once awaited", run: func(e *env) {
			var waits []func(context.Context) error
			var last raidstorage.TID
			for n := range 3 {
				tid := testTID(n + 1)
				wait, vote := e.start(tid, raidstorage.OID(n+1))
				if wait == nil {
					return
				}
				if vote.Last != last {
					e.Errorf("transaction %v votes after %v, want %v", tid, vote.Last, last)
				}
				waits, last = append(waits, wait), tid
			}
			for i := len(waits) - 1; i >= 0; i-- { // whoever waits first
				e.must("wait", waits[i](e.ctx))
				e.wantLoad(raidstorage.OID(i+1), raidstorage.MaxTID, "x", testTID(i+1), 0)
			}
			e.wantLast(last)
			if n := len(e.log(e.s)); n != len(waits) {
				e.Errorf("the log has %d transactions, want %d", n, len(waits))
			}
		}},
		rule{name: "votes detect conflicts with them", run: func(e *env) {
			wait, _ := e.start(testTID(1), 1)
			if wait == nil {
				return
			}
			txn := e.begin(raidstorage.Meta{})
			e.must("Store", txn.Store(e.ctx, 1, 0, []byte("y")))
			e.wantConflict(txn, 1, testTID(1), 0)
			e.must("wait", wait(e.ctx))
		}},
		rule{name: "they are committed even if the caller stops waiting", run: func(e *env) {
			wait, _ := e.start(testTID(1), 1)
			if wait == nil {
				return
			}
			ctx, cancel := context.WithCancel(e.ctx)
			cancel()
			_ = wait(ctx) // it may have ended already
			e.commit(objs(2, "behind it"))
			e.wantLoad(1, raidstorage.MaxTID, "x", testTID(1), 0)
		}},
		rule{name: "Close waits for them", needs: needs{reopen: true}, run: func(e *env) {
			if wait, _ := e.start(testTID(1), 1); wait == nil {
				return
			}
			e.reopen()
			e.wantLoad(1, raidstorage.MaxTID, "x", testTID(1), 0)
			e.wantLast(testTID(1))
		}},
	)
}

// start commits a new object, and returns what waits for that; nil if the storage has no such
// transactions.
func (e *env) start(tid raidstorage.TID, oid raidstorage.OID) (func(context.Context) error, raidstorage.Vote) {
	e.Helper()
	txn := e.begin(raidstorage.Meta{TID: tid})
	starter, ok := txn.(raidstorage.FinishStarter)
	if !ok {
		return nil, raidstorage.Vote{}
	}
	e.must("Store", txn.Store(e.ctx, oid, 0, []byte("x")))
	vote, err := txn.Vote(e.ctx)
	e.must("Vote", err)
	wait, err := starter.StartFinish(e.ctx)
	e.must("StartFinish", err)
	_, err = txn.Vote(e.ctx)
	wantErr[*raidstorage.TxnStateError](e, "Vote after StartFinish", err)
	return wait, vote
}
