package storagetest

import (
	"context"
	"errors"
	"slices"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/storage"
)

func contextRules() []rule {
	return subject("context", needs{},
		rule{name: "no method starts with a canceled context", run: func(e *env) {
			serial := e.commit(objs(1, "a"))
			ctx, cancel := context.WithCancel(e.ctx)
			cancel()
			for name, call := range storageCalls(e, e.s) {
				if err := call(ctx); !errors.Is(err, context.Canceled) {
					e.Errorf("%s under a cancelled context returned %v", name, err)
				}
			}
			e.wantLoad(1, storage.MaxTID, "a", serial, 0)
			e.wantUntouched(serial, 2)
		}},
		rule{name: "a vote with a canceled context takes no lock", run: func(e *env) {
			ctx, cancel := context.WithCancel(e.ctx)
			cancel()
			txn := e.staged(objs(1, "a"))
			if _, err := txn.Vote(ctx); !errors.Is(err, context.Canceled) {
				e.Errorf("Vote returned %v", err)
			}
			e.wantUntouched(0, 1)
			_, err := txn.Finish(e.ctx)
			wantErr[*storage.TxnStateError](e, "Finish", err)
		}},
		rule{name: "a finish with a canceled context is atomic", run: func(e *env) {
			ctx, cancel := context.WithCancel(e.ctx)
			cancel()
			txn, _ := e.voted(map[storage.OID]string{1: "a", 2: "b"})
			tid, err := txn.Finish(ctx)
			e.abort(txn)
			e.wantLockFree()
			_, errA := e.s.LoadBefore(e.ctx, 1, storage.MaxTID)
			_, errB := e.s.LoadBefore(e.ctx, 2, storage.MaxTID)
			if (errA == nil) != (errB == nil) {
				e.Errorf("only part of the transaction was committed: %v, %v", errA, errB)
			}
			if err == nil && errA != nil {
				e.Errorf("Finish returned %v, but the transaction is missing: %v", tid, errA)
			}
		}},
		rule{name: "an iteration stops when its context ends", run: func(e *env) {
			for range 5 {
				e.commit(objs(1, "x"))
			}
			ctx, cancel := context.WithCancel(e.ctx)
			defer cancel()
			n, last := 0, error(nil)
			for _, err := range e.s.Iterate(ctx, 0, storage.MaxTID) {
				n, last = n+1, err
				cancel()
			}
			if n != 2 || !errors.Is(last, context.Canceled) {
				e.Errorf("after %d steps Iterate ended with %v, want the context's error after 2", n, last)
			}
			e.wantLockFree()
		}},
		rule{name: "a transaction outlives the context that it began with", run: func(e *env) {
			ctx, cancel := context.WithCancel(e.ctx)
			txn, err := e.s.Begin(ctx, storage.Meta{})
			cancel()
			e.must("Begin", err)
			e.must("Store", txn.Store(e.ctx, 1, 0, []byte("a")))
			_, err = txn.Vote(e.ctx)
			e.must("Vote", err)
			e.finish(txn)
			e.wantCurrent(1, "a")
		}},
		rule{name: "a transaction outlives the contexts that it was staged and voted with", run: func(e *env) {
			ctx, cancel := context.WithCancel(e.ctx)
			txn := e.begin(storage.Meta{})
			e.must("Store", txn.Store(ctx, 1, 0, []byte("a")))
			_, err := txn.Vote(ctx)
			cancel()
			e.must("Vote", err)
			e.finish(txn)
			e.wantCurrent(1, "a")
		}},
	)
}

// storageCalls returns, by name, a call of each method that takes a context. None of the calls has
// a visible effect.
func storageCalls(e *env, s storage.Storage) map[string]func(context.Context) error {
	calls := map[string]func(context.Context) error{
		"LoadBefore": func(ctx context.Context) error { _, err := s.LoadBefore(ctx, 1, storage.MaxTID); return err },
		"LastTID":    func(ctx context.Context) error { _, err := s.LastTID(ctx); return err },
		"NewOIDs":    func(ctx context.Context) error { _, err := s.NewOIDs(ctx, 1); return err },
		"Begin":      func(ctx context.Context) error { _, err := s.Begin(ctx, storage.Meta{}); return err },
		"Iterate":    func(ctx context.Context) error { _, err := Log(ctx, s); return err },
	}
	if c, ok := s.(storage.Undoer); ok && e.f.Capabilities.Has(Undoer) {
		calls["UndoLog"] = func(ctx context.Context) error { _, err := c.UndoLog(ctx, 0, 1, nil); return err }
	}
	if c, ok := s.(storage.Historian); ok && e.f.Capabilities.Has(Historian) {
		calls["History"] = func(ctx context.Context) error { _, err := c.History(ctx, 1, 1); return err }
	}
	if c, ok := s.(storage.Packer); ok && e.f.Capabilities.Has(Packer) {
		calls["Pack"] = func(ctx context.Context) error { return c.Pack(ctx, storage.PackOptions{Through: testTID(1)}) }
	}
	if c, ok := s.(storage.BlobLoader); ok && e.f.Capabilities.Has(BlobLoader) {
		calls["OpenBlob"] = func(ctx context.Context) error { _, err := readBlob(c.OpenBlob(ctx, 1, testTID(1))); return err }
	}
	if c, ok := s.(storage.Truncater); ok && e.f.Capabilities.Has(Truncater) {
		calls["TruncateAfter"] = func(ctx context.Context) error { return c.TruncateAfter(ctx, testTID(1), testTID(1)) }
	}
	if c, ok := s.(storage.Sizer); ok && e.f.Capabilities.Has(Sizer) {
		calls["Size"] = func(ctx context.Context) error { _, _, err := c.Size(ctx); return err }
	}
	if c, ok := s.(storage.RecordIterator); ok && e.f.Capabilities.Has(RecordIterator) {
		calls["CurrentRecords"] = func(ctx context.Context) error {
			for _, err := range c.CurrentRecords(ctx, 0) {
				if err != nil {
					return err
				}
			}
			return nil
		}
	}
	return calls
}

func closeRules() []rule {
	return subject("close", needs{},
		rule{name: "every method of a closed storage returns ErrClosed", run: func(e *env) {
			e.commit(objs(1, "a"))
			e.must("Close", e.s.Close())
			for name, call := range storageCalls(e, e.s) {
				if err := call(e.ctx); !errors.Is(err, storage.ErrClosed) {
					e.Errorf("%s after Close returned %v", name, err)
				}
			}
			if e.s.Name() == "" {
				e.Errorf("a closed storage has lost its name")
			}
		}},
		rule{name: "closing again does nothing", run: func(e *env) {
			e.must("Close", e.s.Close())
			e.must("Close again", e.s.Close())
			e.must("concurrent Close", inParallel(4, func(int) error { return e.s.Close() }))
		}},
		rule{name: "open transactions end with the storage", run: func(e *env) {
			staged := e.staged(objs(1, "a"))
			voted, _ := e.voted(objs(2, "b"))
			e.must("Close", e.s.Close())
			for name, txn := range map[string]storage.Txn{"staged": staged, "voted": voted} {
				_, err := txn.Vote(e.ctx)
				e.wantClosed(name+": Vote", err)
				_, err = txn.Finish(e.ctx)
				e.wantClosed(name+": Finish", err)
				e.wantClosed(name+": Store", txn.Store(e.ctx, 3, 0, []byte("c")))
				if err := txn.Abort(e.ctx); err != nil {
					e.wantClosed(name+": Abort", err)
				}
			}
		}},
		rule{name: "a vote that waits for the lock ends when the storage is closed", run: func(e *env) {
			e.voted(objs(1, "a"))
			votes := e.voteLater(func() context.Context { return e.ctx }, e.staged(objs(2, "b")))
			e.must("Close", e.s.Close())
			select {
			case got := <-votes:
				e.wantClosed("Vote", got.err)
			case <-e.ctx.Done():
				e.Fatalf("Vote still waits after Close")
			}
		}},
		rule{name: "Close is safe during concurrent calls", run: func(e *env) {
			e.commit(objs(1, "a"))
			e.must("calls while closing", inParallel(8, func(i int) error {
				if i == 0 {
					return e.s.Close()
				}
				for {
					if _, err := transact(e.ctx, e.s, storage.Meta{}, func(txn storage.Txn) error {
						_, err := e.s.LoadBefore(e.ctx, 1, storage.MaxTID)
						return err
					}); err != nil {
						return ignoreClosed(err)
					}
				}
			}))
		}},
		rule{name: "an iteration in progress ends when the storage is closed", run: func(e *env) {
			for range 3 {
				e.commit(objs(1, "x"))
			}
			var last error
			n := 0
			for _, err := range e.s.Iterate(e.ctx, 0, storage.MaxTID) {
				if n++; n == 1 {
					// Close waits for calls in progress, so it must not be called from one.
					closing := make(chan error, 1)
					go func() { closing <- e.s.Close() }()
					e.Cleanup(func() { <-closing })
					continue
				}
				last = err
			}
			if last != nil && !errors.Is(last, storage.ErrClosed) {
				e.Errorf("Iterate ended with %v, want ErrClosed or all transactions", last)
			}
		}},
	)
}

// wantClosed checks the error of a call on a transaction that Close has ended.
func (e *env) wantClosed(what string, err error) {
	e.Helper()
	if err == nil || ignoreClosed(err) != nil {
		e.Errorf("%s after Close returned %v, want ErrClosed or *TxnStateError", what, err)
	}
}

// ignoreClosed returns nil for the errors of a closed storage, and other errors unchanged.
func ignoreClosed(err error) error {
	if _, ended := errors.AsType[*storage.TxnStateError](err); ended || errors.Is(err, storage.ErrClosed) {
		return nil
	}
	return err
}

func reopenRules() []rule {
	return slices.Concat(
		subject("reopen", needs{reopen: true},
			rule{name: "the log is unchanged", run: func(e *env) {
				e.restoreSample()
				tid := e.commit(map[storage.OID]string{1: "a6", 7: "g"})
				want := e.log(e.s)
				for range 2 {
					e.reopen()
					if diff := cmp.Diff(want, e.log(e.s)); diff != "" {
						e.Fatalf("the log differs (-want +got):\n%s", diff)
					}
					e.wantLast(tid)
					e.wantLoad(1, storage.MaxTID, "a6", tid, 0)
					e.wantLoad(1, testTID(2)+1, "a2", testTID(2), testTID(3))
					e.wantNotFound(2, storage.MaxTID)
					e.wantNotFound(4, storage.MaxTID)
				}
			}},
			rule{name: "commits continue with later tids and known serials", run: func(e *env) {
				first := e.commit(objs(1, "a"))
				e.reopen()
				txn := e.begin(storage.Meta{})
				e.must("Store", txn.Store(e.ctx, 1, 0, []byte("b")))
				e.wantConflict(txn, 1, first, 0)
				if second := e.commit(objs(1, "b")); second <= first {
					e.Errorf("tid %v follows %v", second, first)
				}
			}},
			rule{name: "new oids are greater than every stored one", run: func(e *env) {
				e.commit(map[storage.OID]string{5: "e", 1 << 33: "far away"})
				e.reopen()
				if got := e.newOIDs(1)[0]; got <= 1<<33 {
					e.Errorf("NewOIDs returned %v, though %v is stored", got, storage.OID(1<<33))
				}
			}},
			rule{name: "unfinished transactions are gone", run: func(e *env) {
				first := e.commit(objs(1, "a"))
				e.staged(objs(2, "staged"))
				e.voted(objs(3, "voted"))
				e.reopen()
				e.wantUntouched(first, 2)
				e.wantNotFound(3, storage.MaxTID)
				if n := len(e.log(e.s)); n != 1 {
					e.Errorf("the log has %d transactions, want 1", n)
				}
			}},
		),
		subject("read-only", needs{readOnly: true},
			rule{name: "reads work and changes are refused", run: func(e *env) {
				tid := e.commit(objs(1, "a"))
				e.s = e.closeAtCleanup(e.f.ReadOnly(e.TB, e.s))
				e.wantLoad(1, storage.MaxTID, "a", tid, 0)
				e.wantLast(tid)
				if n := len(e.log(e.s)); n != 1 {
					e.Errorf("the log has %d transactions, want 1", n)
				}
				_, err := e.s.NewOIDs(e.ctx, 1)
				wantErr[*storage.ReadOnlyError](e, "NewOIDs", err)
				txn, err := e.s.Begin(e.ctx, storage.Meta{})
				if err == nil {
					_ = txn.Abort(context.WithoutCancel(e.ctx))
				}
				wantErr[*storage.ReadOnlyError](e, "Begin", err)
			}},
		))
}
