package storage_test

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

const counter storage.OID = 1

func count(ctx context.Context, s storage.Storage) (n int, serial storage.TID, err error) {
	rev, err := storage.Load(ctx, s, counter)
	if is[*storage.NotFoundError](err) {
		return 0, 0, nil
	} else if err != nil {
		return 0, 0, err
	}
	n, err = strconv.Atoi(string(rev.Data))
	return n, rev.Serial, err
}

// increment adds 1 to the counter, and reports how often Update ran its function.
func increment(ctx context.Context, s storage.Storage) (runs int, tid storage.TID, err error) {
	tid, err = storage.Update(ctx, s, storage.Meta{}, func(txn storage.Txn) error {
		runs++
		n, serial, err := count(ctx, s)
		if err != nil {
			return err
		}
		return txn.Store(ctx, counter, serial, []byte(strconv.Itoa(n+1)))
	})
	return runs, tid, err
}

func wantCount(t *testing.T, s storage.Storage, want int) {
	t.Helper()
	if n, _, err := count(t.Context(), s); n != want || err != nil {
		t.Errorf("the counter is %d, %v; want %d", n, err, want)
	}
}

func is[E error](err error) bool {
	_, ok := errors.AsType[E](err)
	return ok
}

func inBubble(t *testing.T, name string, f func(t *testing.T)) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		synctest.Test(t, f)
	})
}

func incrementConcurrently(t *testing.T, s storage.Storage, writers, each int) {
	t.Helper()
	var g errgroup.Group
	for range writers {
		g.Go(func() error {
			for range each {
				if _, _, err := increment(t.Context(), s); err != nil {
					return err
				}
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		t.Error(err)
	}
	wantCount(t, s, writers*each)
}

func TestUpdateUnderContention(t *testing.T) {
	t.Parallel()
	inBubble(t, "slow mirror", func(t *testing.T) {
		m := storagetest.NewMirror(t, "a", "b")
		m.Backend("a").Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Observe, Delay: 10 * time.Millisecond})
		incrementConcurrently(t, m, 64, 10)
	})
	t.Run("file", func(t *testing.T) {
		t.Parallel()
		incrementConcurrently(t, openFile(t), 48, 2)
	})
}

func openFile(t testing.TB) *filestorage.Storage {
	t.Helper()
	dir := t.TempDir()
	s, err := filestorage.Open(t.Context(), filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs")})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return s
}

func TestUpdateAborts(t *testing.T) {
	t.Parallel()
	errStop := errors.New("stop")
	for name, stop := range map[string]func() error{
		"error": func() error { return errStop },
		"panic": func() error { panic(errStop) },
	} {
		inBubble(t, name, func(t *testing.T) {
			s := memstorage.New("mem")
			var used storage.Txn
			defer func() {
				if p := recover(); (p == errStop) != (name == "panic") {
					t.Errorf("recovered %v", p)
				}
				if _, err := used.Vote(t.Context()); !is[*storage.TxnStateError](err) {
					t.Errorf("the transaction is still open: Vote returned %v", err)
				}
				wantCount(t, s, 0)
			}()
			_, err := storage.Update(t.Context(), s, storage.Meta{}, func(txn storage.Txn) error {
				used = txn
				return errors.Join(txn.Store(t.Context(), counter, 0, []byte("1")), stop())
			})
			if !errors.Is(err, errStop) {
				t.Errorf("Update returned %v", err)
			}
		})
	}
}

func TestUpdateRetriesReadConflicts(t *testing.T) {
	t.Parallel()
	ctx, s, runs := t.Context(), memstorage.New("mem"), 0
	storagetest.Commit(t, s, map[storage.OID]string{2: "5"})
	_, err := storage.Update(ctx, s, storage.Meta{}, func(txn storage.Txn) error {
		source, err := storage.Load(ctx, s, 2)
		if runs++; runs == 1 {
			storagetest.Commit(t, s, map[storage.OID]string{2: "7"})
		}
		return errors.Join(err, txn.CheckCurrent(ctx, 2, source.Serial), txn.Store(ctx, counter, 0, source.Data))
	})
	if err != nil || runs != 2 {
		t.Errorf("Update returned %v after %d runs, want nil after 2", err, runs)
	}
	wantCount(t, s, 7)
}

func TestUpdateStopsRetryingAtItsLimit(t *testing.T) {
	t.Parallel()
	conflicting := func(t *testing.T, ctx context.Context) (runs int, err error) {
		s := memstorage.New("mem")
		storagetest.Commit(t, s, map[storage.OID]string{counter: "1"})
		_, err = storage.Update(ctx, s, storage.Meta{}, func(txn storage.Txn) error {
			runs++
			return txn.Store(ctx, counter, 0, []byte("2"))
		})
		wantCount(t, s, 1)
		return runs, err
	}
	inBubble(t, "after 200 conflicts", func(t *testing.T) {
		if runs, err := conflicting(t, t.Context()); runs != 200 || !is[*storage.ConflictError](err) {
			t.Errorf("Update returned %v after %d runs", err, runs)
		}
	})
	inBubble(t, "at the deadline", func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		start := time.Now()
		if _, err := conflicting(t, ctx); !errors.Is(err, context.DeadlineExceeded) || time.Since(start) != time.Second {
			t.Errorf("Update returned %v after %v", err, time.Since(start))
		}
	})
	inBubble(t, "at an unknown outcome that wraps a conflict", func(t *testing.T) {
		s := storagetest.Faulty(memstorage.New("mem"))
		s.Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.LoseReply, Err: &storage.ConflictError{}})
		if runs, _, err := increment(t.Context(), s); runs != 1 || !is[*storage.OutcomeUnknownError](err) {
			t.Errorf("Update returned %v after %d runs", err, runs)
		}
	})
}

// TestUpdateCommitsAtMostOnce fails each call of an update in turn, on all backends at once.
func TestUpdateCommitsAtMostOnce(t *testing.T) {
	t.Parallel()
	for _, kind := range []storagetest.Kind{storagetest.Fail, storagetest.LoseReply, storagetest.Hang, storagetest.Disconnect} {
		for _, call := range []storagetest.Call{storagetest.CallLoad, storagetest.CallBegin, storagetest.CallStore,
			storagetest.CallVote, storagetest.CallFinish, storagetest.CallAwait} {
			inBubble(t, fmt.Sprintf("%v %s", kind, call), func(t *testing.T) {
				m := storagetest.NewMirror(t, "a", "b")
				storagetest.Commit(t, m, map[storage.OID]string{counter: "1"})
				for _, name := range []string{"a", "b"} {
					m.Backend(name).Inject(storagetest.Fault{Call: call, Kind: kind, Times: 1})
				}
				_, tid, err := increment(t.Context(), m)
				if m.Backend("a").Fired() == 0 {
					t.Error("the fault did not fire")
				}
				m.Heal("a")
				m.Heal("b")
				if err := m.WaitFor(t.Context(), raidstorage.Optimal); err != nil {
					t.Fatal(err)
				}
				switch {
				case is[*storage.OutcomeUnknownError](err):
					if kind != storagetest.Disconnect { // only that fault outlasts the wait
						t.Errorf("the outcome was not resolved: %v", err)
					}
				case err != nil:
					wantCount(t, m, 1)
				default:
					wantCount(t, m, 2)
					if last, _ := m.LastTID(t.Context()); tid != last {
						t.Errorf("Update returned tid %v, want %v", tid, last)
					}
				}
			})
		}
	}
}

// interleaved runs a function before its second transaction, which is the one with which Update
// resolves an unknown outcome.
type interleaved struct {
	storage.Forwarder
	begun   int
	between func()
}

func (s *interleaved) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	if s.begun++; s.begun == 2 {
		s.between()
	}
	return s.Inner.Begin(ctx, meta)
}

func TestUpdateResolvesUnknownOutcomes(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name        string
		fault       storagetest.Kind
		other, pack bool // another writer overwrites the counter with 10, and packs
		runs, want  int
		unknown     bool
	}{
		{name: "committed", fault: storagetest.LoseReply, runs: 1, want: 2},
		{name: "committed and overwritten", fault: storagetest.LoseReply, other: true, runs: 1, want: 10},
		{name: "committed and packed away", fault: storagetest.LoseReply, other: true, pack: true, runs: 1, want: 10, unknown: true},
		{name: "lost", fault: storagetest.Fail, runs: 2, want: 2},
		{name: "lost before another commit", fault: storagetest.Fail, other: true, runs: 2, want: 11},
	} {
		inBubble(t, c.name, func(t *testing.T) {
			m := storagetest.NewMirror(t, "a")
			storagetest.Commit(t, m, map[storage.OID]string{counter: "1", 2: "keeps this transaction in the log"})
			m.Backend("a").Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: c.fault, Times: 1})
			s := &interleaved{Forwarder: storage.Forwarder{Inner: m}, between: func() {
				if !c.other {
					return
				}
				if err := m.WaitFor(t.Context(), raidstorage.Optimal); err != nil {
					t.Fatal(err)
				}
				tid := storagetest.Commit(t, m, map[storage.OID]string{counter: "10"})
				if c.pack {
					if err := m.Pack(t.Context(), storage.PackOptions{Through: tid}); err != nil {
						t.Fatal(err)
					}
				}
			}}
			runs, _, err := increment(t.Context(), s)
			if runs != c.runs || (err != nil) != c.unknown || is[*storage.OutcomeUnknownError](err) != c.unknown {
				t.Errorf("Update returned %v after %d runs, want %d runs", err, runs, c.runs)
			}
			wantCount(t, m, c.want)
		})
	}
}

func TestUpdateStopsAfterRepeatedLosses(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := storagetest.NewMirror(t, "a")
		m.Backend("a").Inject(storagetest.Fault{Call: storagetest.CallFinish, Err: &storage.OutcomeUnknownError{}})
		runs, _, err := increment(t.Context(), m)
		if runs != 3 || storage.Classify(err) != storage.ClassRefusal {
			t.Errorf("Update returned %v after %d runs, want a refusal after 3", err, runs)
		}
		wantCount(t, m, 0)
	})
}

func TestUpdateLeavesUnprovableOutcomesUnknown(t *testing.T) {
	t.Parallel()
	inBubble(t, "plain storage", func(t *testing.T) {
		s := storagetest.Faulty(memstorage.New("mem"))
		s.Inject(storagetest.Fault{Call: storagetest.CallFinish, Times: 1})
		if runs, _, err := increment(t.Context(), s); runs != 1 || !is[*storage.OutcomeUnknownError](err) {
			t.Errorf("Update returned %v after %d runs", err, runs)
		}
	})
	inBubble(t, "chosen tid", func(t *testing.T) {
		m := storagetest.NewMirror(t, "a")
		m.Backend("a").Inject(storagetest.Fault{Call: storagetest.CallFinish, Times: 1})
		meta := storage.Meta{TID: storage.TIDFromTime(time.Now())}
		if _, err := storage.Update(t.Context(), m, meta, func(storage.Txn) error { return nil }); !is[*storage.OutcomeUnknownError](err) {
			t.Errorf("Update returned %v", err)
		}
	})
	inBubble(t, "canceled during the finish", func(t *testing.T) {
		m := storagetest.NewMirror(t, "a")
		m.Backend("a").Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Hang})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		start := time.Now()
		runs, _, err := increment(ctx, m)
		if runs != 1 || !is[*storage.OutcomeUnknownError](err) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Update returned %v after %d runs", err, runs)
		}
		if took := time.Since(start); took != 3*time.Second {
			t.Errorf("Update returned after %v, want two seconds after the deadline", took)
		}
		m.Heal("a")
		synctest.Wait()
		wantCount(t, m, 1)
	})
}

func TestCancellationDuringTheFinishLeavesTheOutcomeKnown(t *testing.T) {
	t.Parallel()
	slow := storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Observe, Delay: 2500 * time.Millisecond, Times: 1}
	commit := func(t *testing.T, s storage.Storage) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if runs, _, err := increment(ctx, s); runs != 1 || err != nil || ctx.Err() == nil {
			t.Errorf("Update returned %v after %d runs, and the context has %v", err, runs, ctx.Err())
		}
		wantCount(t, s, 1)
	}
	inBubble(t, "mirror", func(t *testing.T) {
		m := storagetest.NewMirror(t, "a")
		m.Backend("a").Inject(slow)
		commit(t, m)
	})
	inBubble(t, "plain storage", func(t *testing.T) {
		s := storagetest.Faulty(memstorage.New("mem"))
		s.Inject(slow)
		commit(t, s)
	})
}
