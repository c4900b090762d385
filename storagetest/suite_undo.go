package storagetest

import (
	"errors"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/storage"
)

func undoRules() []rule {
	return subject("undo", needs{has: Undoer},
		rule{name: "undo restores the previous state as a new revision", run: func(e *env) {
			first := e.commit(map[storage.OID]string{1: "a", 2: "b"})
			second := e.commit(map[storage.OID]string{1: "a2", 2: "b2", 3: "c"})
			undone, vote := e.undo(second)
			if want := []storage.OID{1, 2, 3}; !slices.Equal(vote.Changed, want) {
				e.Errorf("Vote.Changed = %v, want %v", vote.Changed, want)
			}
			e.wantLoad(1, storage.MaxTID, "a", undone, 0)
			e.wantLoad(2, storage.MaxTID, "b", undone, 0)
			e.wantLoad(1, undone, "a2", second, undone)
			e.wantLoad(1, second, "a", first, second)
			e.wantNotFound(3, storage.MaxTID)
			e.wantLoad(3, undone, "c", second, undone)
		}},
		rule{name: "the log shows whose data an undo repeats", run: func(e *env) {
			first := e.commit(objs(1, "a"))
			undone, _ := e.undo(e.commit(objs(1, "b")))
			got := e.logOf(3)[2].Records
			if len(got) != 1 || got[0] != (LogRecord{OID: 1, TID: undone, Data: "a", DataTID: first}) {
				e.Errorf("the records are %v, want one of 1 with the data of %v", got, first)
			}
		}},
		rule{name: "an undo can be undone", run: func(e *env) {
			e.commit(objs(1, "a"))
			second := e.commit(map[storage.OID]string{1: "b", 2: "new"})
			undone, _ := e.undo(second)
			redone, _ := e.undo(undone)
			e.wantLoad(1, storage.MaxTID, "b", redone, 0)
			e.wantLoad(2, storage.MaxTID, "new", redone, 0)
			e.undo(redone)
			e.wantCurrent(1, "a")
			e.wantNotFound(2, storage.MaxTID)
		}},
		rule{name: "undoing a creation removes the object", run: func(e *env) {
			created := e.commit(objs(1, "a"))
			undone, _ := e.undo(created)
			e.wantNotFound(1, storage.MaxTID)
			e.wantLoad(1, undone, "a", created, undone)
			if got := e.logOf(2)[1].Records; len(got) != 1 || !got[0].Deleted {
				e.Errorf("the records are %v, want one without data", got)
			}
		}},
		rule{name: "undoing a deletion brings the object back", run: func(e *env) {
			first := e.commit(objs(1, "a"))
			undone, _ := e.undo(e.delete(1, first))
			e.wantLoad(1, storage.MaxTID, "a", undone, 0)
		}},
		rule{name: "several transactions can be undone at once", run: func(e *env) {
			e.commit(map[storage.OID]string{1: "a", 2: "b"})
			second := e.commit(objs(1, "a2"))
			third := e.commit(objs(2, "b2"))
			undone, vote := e.undo(second, third)
			if want := []storage.OID{1, 2}; !slices.Equal(vote.Changed, want) {
				e.Errorf("Vote.Changed = %v, want %v", vote.Changed, want)
			}
			e.wantLoad(1, storage.MaxTID, "a", undone, 0)
			e.wantLoad(2, storage.MaxTID, "b", undone, 0)
		}},
		rule{name: "changes of one object can be undone at once, newest first", run: func(e *env) {
			e.commit(objs(1, "a"))
			second := e.commit(objs(1, "b"))
			third := e.commit(objs(1, "c"))
			undone, vote := e.undo(third, second)
			if want := []storage.OID{1}; !slices.Equal(vote.Changed, want) {
				e.Errorf("Vote.Changed = %v, want %v", vote.Changed, want)
			}
			e.wantLoad(1, storage.MaxTID, "a", undone, 0)
		}},
		rule{name: "an object changed since cannot be undone", run: func(e *env) {
			e.commit(objs(1, "a"))
			second := e.commit(map[storage.OID]string{1: "b", 2: "x"})
			third := e.commit(objs(1, "c"))
			got := e.refusedUndo(second)
			if got.TID != second || got.OID != 1 {
				e.Errorf("the error is about transaction %v, object %v; want %v, 1", got.TID, got.OID, second)
			}
			e.wantLoad(1, storage.MaxTID, "c", third, 0)
			e.wantCurrent(2, "x")
			e.wantLast(third)
		}},
		rule{name: "an object deleted since cannot be undone", run: func(e *env) {
			e.commit(objs(1, "a"))
			second := e.commit(objs(1, "b"))
			e.delete(1, second)
			e.refusedUndo(second)
			e.wantNotFound(1, storage.MaxTID)
		}},
		rule{name: "an object changed back to the same data can be undone", run: func(e *env) {
			e.commit(objs(1, "a"))
			second := e.commit(objs(1, "b"))
			e.commit(objs(1, "c"))
			e.commit(objs(1, "b"))
			undone, _ := e.undo(second)
			e.wantLoad(1, storage.MaxTID, "a", undone, 0)
		}},
		rule{name: "a transaction can be undone again after a redo", run: func(e *env) {
			e.commit(objs(1, "a"))
			second := e.commit(objs(1, "b"))
			undone, _ := e.undo(second)
			e.undo(undone) // "b" again, as a copy of second's data
			again, _ := e.undo(second)
			e.wantLoad(1, storage.MaxTID, "a", again, 0)
		}},
		rule{name: "an unknown transaction cannot be undone", run: func(e *env) {
			tid := e.commit(objs(1, "a"))
			for _, tid := range []storage.TID{tid - 1, tid + 1, testTID(1)} {
				if got := e.refusedUndo(tid); got.TID != tid {
					e.Errorf("the error is about %v, want %v", got.TID, tid)
				}
			}
		}},
		rule{name: "undo and store can be combined", run: func(e *env) {
			first := e.commit(objs(1, "a"))
			second := e.commit(objs(1, "b"))
			tid := e.transact(storage.Meta{}, func(txn storage.Txn) error {
				return errors.Join(txn.Store(e.ctx, 2, 0, []byte("x")), storage.Undo(e.ctx, txn, second))
			})
			e.wantLoad(1, storage.MaxTID, "a", tid, 0)
			e.wantLoad(2, storage.MaxTID, "x", tid, 0)
			e.wantLoad(1, second, "a", first, second)
		}},
		rule{name: "an aborted undo leaves no trace", run: func(e *env) {
			e.commit(objs(1, "a"))
			second := e.commit(objs(1, "b"))
			txn := e.begin(storage.Meta{})
			e.must("Undo", storage.Undo(e.ctx, txn, second))
			_, err := txn.Vote(e.ctx)
			e.must("Vote", err)
			e.abort(txn)
			e.wantLoad(1, storage.MaxTID, "b", second, 0)
			e.wantUntouched(second, 9)
		}},
		rule{name: "packed transactions cannot be undone", run: func(e *env) {
			packed := testTID(1)
			e.transact(storage.Meta{TID: packed, Status: storage.StatusPacked}, func(txn storage.Txn) error {
				return txn.Store(e.ctx, 1, 0, []byte("a"))
			})
			e.refusedUndo(packed)
			e.wantCurrent(1, "a")
		}},
	)
}

// undo undoes the given transactions, in order, in one commit.
func (e *env) undo(tids ...storage.TID) (storage.TID, storage.Vote) {
	e.Helper()
	txn := e.begin(storage.Meta{Description: []byte("undo")})
	for _, tid := range tids {
		e.must("Undo", storage.Undo(e.ctx, txn, tid))
	}
	vote, err := txn.Vote(e.ctx)
	e.must("Vote", err)
	return e.finish(txn), vote
}

func (e *env) refusedUndo(tid storage.TID) *storage.UndoError {
	e.Helper()
	txn := e.begin(storage.Meta{})
	return wantRejected[*storage.UndoError](e, txn, storage.Undo(e.ctx, txn, tid))
}

func undoLogRules() []rule {
	return subject("undo log", needs{has: Undoer},
		rule{name: "it is empty when the storage is", run: func(e *env) {
			e.wantUndoLog(0, 10, nil)
		}},
		rule{name: "entries are newest first, and skip and limit select a range", run: func(e *env) {
			tids := e.commitUsers(5)
			slices.Reverse(tids)
			e.wantUndoLog(0, 10, nil, tids...)
			e.wantUndoLog(0, 5, nil, tids...)
			e.wantUndoLog(0, 2, nil, tids[:2]...)
			e.wantUndoLog(2, 2, nil, tids[2:4]...)
			e.wantUndoLog(4, 2, nil, tids[4:]...)
			e.wantUndoLog(5, 2, nil)
			e.wantUndoLog(99, 2, nil)
			e.wantUndoLog(0, 0, nil)
		}},
		rule{name: "skip and limit count only matching entries", run: func(e *env) {
			tids := e.commitUsers(6)
			odd := func(info storage.TxnInfo) bool { return string(info.User) == "odd" }
			e.wantUndoLog(0, 10, odd, tids[5], tids[3], tids[1])
			e.wantUndoLog(1, 1, odd, tids[3])
			e.wantUndoLog(2, 9, odd, tids[1])
			e.wantUndoLog(0, 9, func(storage.TxnInfo) bool { return false })
		}},
		rule{name: "it reports the metadata of each transaction", run: func(e *env) {
			for i, meta := range sampleMetas()[:4] {
				e.transact(meta, func(txn storage.Txn) error {
					return txn.Store(e.ctx, storage.OID(i+1), 0, []byte("x"))
				})
			}
			infos, err := e.undoer().UndoLog(e.ctx, 0, 10, nil)
			e.must("UndoLog", err)
			if len(infos) != 4 {
				e.Fatalf("the undo log has %d entries, want 4", len(infos))
			}
			for i, want := range slices.Backward(sampleMetas()[:4]) {
				got := infos[3-i]
				if string(got.User) != string(want.User) || string(got.Description) != string(want.Description) ||
					string(got.Extension) != string(want.Extension) {
					e.Errorf("entry %d is %q %q %q, want %q %q %q", i, got.User, got.Description, got.Extension,
						want.User, want.Description, want.Extension)
				}
			}
		}},
		rule{name: "sizes are those of transactions in a FileStorage, but for the data of a storage that encodes it", run: func(e *env) {
			first := e.transact(storage.Meta{User: []byte("user"), Description: []byte("text")}, func(txn storage.Txn) error {
				return txn.Store(e.ctx, 1, 0, []byte("12345"))
			})
			e.delete(1, first)
			infos, err := e.undoer().UndoLog(e.ctx, 0, 10, nil)
			e.must("UndoLog", err)
			const txn, record = 23, 42
			if least := int64(txn + len("user") + len("text") + record + 1); len(infos) != 2 || infos[1].Size < least {
				e.Errorf("the undo log is %+v, want a size of %d or more for the first transaction", infos, least)
			}
			if want := int64(txn + record + 8); len(infos) != 2 || infos[0].Size != want {
				e.Errorf("the undo log is %+v, want a size of %d for the deletion", infos, want)
			}
		}},
		rule{name: "packed transactions are left out", run: func(e *env) {
			var want []storage.TID
			for n, status := range []storage.TxnStatus{storage.StatusPacked, storage.StatusPacked, ' ', ' '} {
				tid := e.transact(storage.Meta{TID: testTID(n), Status: status}, func(txn storage.Txn) error {
					return txn.Store(e.ctx, storage.OID(n+1), 0, []byte("x"))
				})
				if status == ' ' {
					want = append([]storage.TID{tid}, want...)
				}
			}
			e.wantUndoLog(0, 10, nil, want...)
		}},
		rule{name: "every listed transaction can be undone", run: func(e *env) {
			e.commitUsers(4)
			infos, err := e.undoer().UndoLog(e.ctx, 0, 10, nil)
			e.must("UndoLog", err)
			for _, info := range infos {
				e.undo(info.TID)
			}
			for i := range 4 {
				e.wantNotFound(storage.OID(i+1), storage.MaxTID)
			}
		}},
	)
}

func (e *env) undoer() storage.Undoer {
	e.Helper()
	u, err := storage.Can[storage.Undoer](e.s)
	e.must("Can", err)
	return u
}

// commitUsers commits n new objects as users "even" and "odd" in turn.
func (e *env) commitUsers(n int) []storage.TID {
	e.Helper()
	var tids []storage.TID
	for i := range n {
		meta := storage.Meta{User: []byte([]string{"even", "odd"}[i%2])}
		tids = append(tids, e.transact(meta, func(txn storage.Txn) error {
			return txn.Store(e.ctx, storage.OID(i+1), 0, []byte("x"))
		}))
	}
	return tids
}

func (e *env) wantUndoLog(skip, limit int, match func(storage.TxnInfo) bool, want ...storage.TID) {
	e.Helper()
	infos, err := e.undoer().UndoLog(e.ctx, skip, limit, match)
	e.must("UndoLog", err)
	var got []storage.TID
	for _, info := range infos {
		got = append(got, info.TID)
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		e.Errorf("UndoLog(skip %d, limit %d) = %v, want %v", skip, limit, got, want)
	}
}

func historyRules() []rule {
	return subject("history", needs{has: Historian},
		rule{name: "entries are newest first, limited, and have the size of the data", run: func(e *env) {
			var tids []storage.TID
			for i := range 4 {
				tids = append(tids, e.transact(storage.Meta{User: fmt.Append(nil, "user ", i)}, func(txn storage.Txn) error {
					return stage(e.ctx, e.s, txn, map[storage.OID]string{1: "12345"[:i+1]})
				}))
				e.commit(objs(2, "another object"))
			}
			for _, limit := range []int{1, 2, 4, 10} {
				infos := e.history(1, limit)
				if want := min(limit, 4); len(infos) != want {
					e.Fatalf("History with limit %d has %d entries, want %d", limit, len(infos), want)
				}
				for i, info := range infos {
					n := 3 - i
					if info.TID != tids[n] || info.Size != int64(n+1) || string(info.User) != fmt.Sprint("user ", n) {
						e.Errorf("entry %d is %v by %q of %d bytes, want %v by user %d of %d bytes",
							i, info.TID, info.User, info.Size, tids[n], n, n+1)
					}
				}
			}
		}},
		rule{name: "a deletion has no size", run: func(e *env) {
			deleted := e.delete(1, e.commit(objs(1, "a")))
			infos := e.history(1, 10)
			if len(infos) != 2 || infos[0].TID != deleted || infos[0].Size != 0 || infos[1].Size != 1 {
				e.Errorf("the history is %+v, want sizes of 0 and 1", infos)
			}
		}},
		rule{name: "an unknown object has none", run: func(e *env) {
			e.commit(objs(1, "a"))
			h, err := storage.Can[storage.Historian](e.s)
			e.must("Can", err)
			_, err = h.History(e.ctx, 2, 10)
			if got := wantErr[*storage.NotFoundError](e, "History", err); got.OID != 2 {
				e.Errorf("the error is about %v, want 2", got.OID)
			}
		}},
	)
}

func (e *env) history(oid storage.OID, limit int) []storage.TxnInfo {
	e.Helper()
	h, err := storage.Can[storage.Historian](e.s)
	e.must("Can", err)
	infos, err := h.History(e.ctx, oid, limit)
	e.must("History", err)
	return infos
}
