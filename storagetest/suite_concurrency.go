package storagetest

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

func lockRules() []rule {
	return subject("commit lock", needs{},
		rule{name: "the next vote waits for finish and then sees what was committed", run: func(e *env) {
			first, _ := e.voted(objs(1, "a"))
			second := e.staged(objs(2, "b"))
			votes := e.voteLater(func() context.Context { return e.ctx }, second)
			for range 20 {
				e.wantLast(0)
			}
			select {
			case <-votes:
				e.Fatalf("two transactions hold the commit lock")
			default:
			}
			tid := e.finish(first)
			got := <-votes
			e.must("Vote after the lock was freed", got.err)
			if got.vote.Last != tid {
				e.Errorf("Vote.Last = %v, want %v", got.vote.Last, tid)
			}
			if next := e.finish(second); next <= tid {
				e.Errorf("tid %v follows %v", next, tid)
			}
		}},
		rule{name: "an abort hands the lock over", run: func(e *env) {
			first, _ := e.voted(objs(1, "a"))
			second := e.staged(objs(2, "b"))
			votes := e.voteLater(func() context.Context { return e.ctx }, second)
			e.abort(first)
			got := <-votes
			e.must("Vote after the lock was freed", got.err)
			if got.vote.Last != 0 {
				e.Errorf("Vote.Last = %v, want 0", got.vote.Last)
			}
			e.finish(second)
			e.wantNotFound(1, storage.MaxTID)
			e.wantCurrent(2, "b")
		}},
		rule{name: "a failed vote hands the lock over", run: func(e *env) {
			serial := e.commit(objs(1, "a"))
			holder, _ := e.voted(objs(3, "c"))
			failing := e.begin(storage.Meta{})
			e.must("Store", failing.Store(e.ctx, 1, serial+1, []byte("b")))
			waiting := e.staged(objs(2, "b"))
			fails, votes := e.voteLater(func() context.Context { return e.ctx }, failing), e.voteLater(func() context.Context { return e.ctx }, waiting)
			last := e.finish(holder)
			for range 2 { // their order is unspecified
				select {
				case got := <-fails:
					wantErr[*storage.ConflictError](e, "Vote", got.err)
				case got := <-votes:
					e.must("Vote after the lock was freed", got.err)
					if got.vote.Last != last {
						e.Errorf("Vote.Last = %v, want %v", got.vote.Last, last)
					}
					e.finish(waiting)
				}
			}
			e.wantLockFree()
		}},
		rule{name: "a waiting vote ends when its context is cancelled", run: func(e *env) {
			e.wantVoteCanceled(context.Canceled, func() (context.Context, func()) {
				ctx, cancel := context.WithCancel(e.ctx)
				return ctx, cancel
			})
		}},
		rule{name: "a waiting vote ends at its deadline", run: func(e *env) {
			e.wantVoteCanceled(context.DeadlineExceeded, func() (context.Context, func()) {
				ctx, cancel := context.WithTimeout(e.ctx, 100*time.Millisecond)
				return ctx, func() { <-ctx.Done(); cancel() }
			})
		}},
		rule{name: "reads and new oids do not wait for the lock", run: func(e *env) {
			serial := e.commit(objs(1, "a"))
			txn, vote := e.voted(objs(1, "b"))
			if vote.Last != serial {
				e.Errorf("Vote.Last = %v, want %v", vote.Last, serial)
			}
			e.wantLoad(1, storage.MaxTID, "a", serial, 0)
			e.newOIDs(3)
			e.staged(objs(2, "b"))
			if n := len(e.log(e.s)); n != 1 {
				e.Errorf("the log has %d transactions, want 1", n)
			}
			e.finish(txn)
		}},
		rule{name: "no vote starves under continuous commits", run: starvation},
		rule{name: "the last tid does not change while a vote holds the lock", run: lastTIDStable},
	)
}

type voteResult struct {
	vote storage.Vote
	err  error
}

// voteLater votes in a new goroutine, with the context that begin returns in that goroutine. The
// cleanup closes the storage, so that the goroutine exits even if Vote ignores the context.
func (e *env) voteLater(begin func() context.Context, txn storage.Txn) <-chan voteResult {
	result := make(chan voteResult, 1)
	done := make(chan struct{})
	go func() {
		defer close(done)
		vote, err := txn.Vote(begin())
		result <- voteResult{vote, err}
	}()
	s := e.s
	e.Cleanup(func() {
		_ = s.Close() // its error is reported elsewhere
		timeout := time.NewTimer(e.timeout)
		defer timeout.Stop()
		select {
		case <-done:
		case <-timeout.C:
			e.Errorf("Vote has not returned, although the storage is closed")
		}
	})
	return result
}

// wantVoteCanceled checks that a vote that waits for the lock returns when its context is done.
// limited returns the context, and a function that returns once the context is done.
func (e *env) wantVoteCanceled(want error, limited func() (context.Context, func())) {
	e.Helper()
	holder, _ := e.voted(objs(1, "a"))
	waiting := e.staged(objs(2, "b"))
	// The context is created just before the vote, so that a delayed goroutine does not find it
	// already expired.
	begun := make(chan func(), 1)
	votes := e.voteLater(func() context.Context {
		ctx, end := limited()
		begun <- end
		return ctx
	}, waiting)
	end := <-begun
	end()
	select {
	case got := <-votes:
		if !errors.Is(got.err, want) {
			e.Errorf("Vote returned %v, want %v", got.err, want)
		}
	case <-e.ctx.Done():
		e.abort(holder) // so that the vote can return
		e.Fatalf("Vote still waits for the lock after its context has ended")
	}
	tid := e.finish(holder)
	e.wantUntouched(tid, 2)
	_, err := waiting.Finish(e.ctx)
	wantErr[*storage.TxnStateError](e, "Finish of the canceled transaction", err)
}

// starvation checks that a vote does not starve while others vote repeatedly. A descheduled
// goroutine can look starved, so the case fails only if that happens twice.
func starvation(e *env) {
	if n := overtaken(e); n > 0 && overtaken(e) > 0 {
		e.Errorf("a vote had to wait for %d others that came after it", n)
	}
}

// overtaken lets two goroutines vote in a loop while a third commits a few times. With an unfair
// lock, the first two can keep the third waiting in Vote indefinitely. Only that wait is measured,
// because other parts of a commit, such as fsync, may overlap any number of other votes. It returns
// the number of other votes during one wait if that is excessive, and 0 otherwise.
func overtaken(e *env) (n int64) {
	const limit = 4000
	others, cancel := context.WithCancel(e.ctx)
	var hogs sync.WaitGroup
	defer hogs.Wait()
	defer cancel()
	var turns, since atomic.Int64
	var waiting atomic.Bool
	passed := func() bool { return waiting.Load() && turns.Load()-since.Load() >= limit }
	for range 2 {
		hogs.Go(func() {
			for others.Err() == nil && !passed() && voteAndAbort(others, e.s) {
				turns.Add(1)
			}
		})
	}
	for range 5 {
		txn := e.staged(objs(1, "patient"))
		since.Store(turns.Load())
		waiting.Store(true)
		_, err := txn.Vote(e.ctx)
		if passed() {
			n = turns.Load() - since.Load()
		}
		waiting.Store(false)
		e.must("Vote", err)
		_, err = txn.Finish(e.ctx)
		e.must("Finish", err)
	}
	return n
}

func voteAndAbort(ctx context.Context, s storage.Storage) bool {
	txn, err := s.Begin(ctx, storage.Meta{})
	if err != nil {
		return false
	}
	defer func() { _ = txn.Abort(context.WithoutCancel(ctx)) }()
	_, err = txn.Vote(ctx)
	return err == nil
}

func lastTIDStable(e *env) {
	e.must("committing from several goroutines", inParallel(4, func(i int) error {
		for range 5 {
			txn, err := e.s.Begin(e.ctx, storage.Meta{})
			if err != nil {
				return err
			}
			vote, err := txn.Vote(e.ctx)
			if err != nil {
				return err
			}
			for range 10 {
				last, err := e.s.LastTID(e.ctx)
				if err != nil {
					return err
				}
				if last != vote.Last {
					e.Errorf("LastTID = %v while a transaction that voted at %v holds the lock", last, vote.Last)
				}
			}
			tid, err := txn.Finish(e.ctx)
			e.wantVotedTID(vote, tid)
			if err != nil {
				return err
			} else if tid <= vote.Last {
				e.Errorf("Finish returned %v, Vote.Last was %v", tid, vote.Last)
			}
		}
		return nil
	}))
}

func concurrentRules() []rule {
	return subject("concurrency", needs{},
		rule{name: "no update is lost and readers see whole transactions", run: writersAndReaders},
		rule{name: "exactly one of several racing writers wins each round", run: func(e *env) {
			serial := e.commit(objs(1, "start"))
			for range 5 {
				wins := make([]storage.TID, 6)
				e.must("racing", inParallel(len(wins), func(i int) error {
					tid, err := transact(e.ctx, e.s, storage.Meta{}, func(txn storage.Txn) error {
						return txn.Store(e.ctx, 1, serial, fmt.Append(nil, "writer ", i))
					})
					if _, lost := errors.AsType[*storage.ConflictError](err); lost {
						return nil
					}
					wins[i] = tid
					return err
				}))
				winner := -1
				for i, tid := range wins {
					if tid != 0 && winner >= 0 {
						e.Fatalf("writers %d and %d both replaced %v", winner, i, serial)
					} else if tid != 0 {
						winner = i
					}
				}
				if winner < 0 {
					e.Fatalf("no writer won")
				}
				e.wantLoad(1, storage.MaxTID, fmt.Sprint("writer ", winner), wins[winner], 0)
				serial = wins[winner]
			}
		}},
	)
}

const (
	counters      = 3 // oids 0 to 2, which are only incremented
	pairA, pairB  = storage.OID(10), storage.OID(11)
	writers       = 8
	readers       = 8
	incrementsPer = 6
)

// writersAndReaders lets writers increment a few counters, with many conflicts. Each transaction
// also writes the same data to a pair of objects, so that a reader can detect a partial
// transaction.
func writersAndReaders(e *env) {
	start := map[storage.OID]string{pairA: "start", pairB: "start"}
	for c := range counters {
		start[storage.OID(c)] = "0"
	}
	e.commit(start)

	done, stop := context.WithCancel(e.ctx)
	defer stop()
	var (
		reading sync.WaitGroup
		readErr = make([]error, readers)
	)
	for i := range readers {
		reading.Go(func() { readErr[i] = readSnapshots(e.ctx, done, e.s) })
	}
	err := inParallel(writers, func(w int) error {
		for n := range incrementsPer {
			if err := increment(e.ctx, e.s, storage.OID((w+n)%counters), fmt.Sprint(w, "-", n)); err != nil {
				return fmt.Errorf("writer %d: %w", w, err)
			}
		}
		return nil
	})
	stop()
	reading.Wait()
	e.must("writers", err)
	e.must("readers", errors.Join(readErr...))
	checkCounters(e, writers*incrementsPer)
}

// increment adds 1 to a counter and writes mark to the pair, retrying on conflicts.
func increment(ctx context.Context, s storage.Storage, counter storage.OID, mark string) error {
	for {
		_, err := transact(ctx, s, storage.Meta{}, func(txn storage.Txn) error {
			rev, err := s.LoadBefore(ctx, counter, storage.MaxTID)
			if err != nil {
				return err
			}
			n, err := strconv.Atoi(string(rev.Data))
			if err != nil {
				return err
			}
			if err := txn.Store(ctx, counter, rev.Serial, strconv.AppendInt(nil, int64(n+1), 10)); err != nil {
				return err
			}
			return stage(ctx, s, txn, map[storage.OID]string{pairA: mark, pairB: mark})
		})
		if _, conflict := errors.AsType[*storage.ConflictError](err); !conflict {
			return err
		}
	}
}

// readSnapshots reads the pair as of the last tid until done is canceled. At the end, it checks
// that the snapshots are unchanged.
func readSnapshots(ctx, done context.Context, s storage.Storage) error {
	seen := map[storage.TID]string{}
	var last storage.TID
	for running := true; running; running = done.Err() == nil {
		tid, err := s.LastTID(ctx)
		if err != nil {
			return err
		}
		if tid < last {
			return fmt.Errorf("LastTID went back from %v to %v", last, tid)
		}
		last = tid
		if seen[tid], err = readPair(ctx, s, tid); err != nil {
			return err
		}
		runtime.Gosched() // otherwise a writer waits for preemption after each fsync
	}
	for tid, mark := range seen {
		again, err := readPair(ctx, s, tid)
		if err != nil {
			return err
		}
		if again != mark {
			return fmt.Errorf("the snapshot at %v had %q and now has %q", tid, mark, again)
		}
	}
	return nil
}

func readPair(ctx context.Context, s storage.Storage, at storage.TID) (string, error) {
	a, err := s.LoadBefore(ctx, pairA, at+1)
	if err != nil {
		return "", err
	}
	b, err := s.LoadBefore(ctx, pairB, at+1)
	if err != nil {
		return "", err
	}
	if string(a.Data) != string(b.Data) || a.Serial != b.Serial {
		return "", fmt.Errorf("the snapshot at %v has half a transaction: %q of %v and %q of %v",
			at, a.Data, a.Serial, b.Data, b.Serial)
	}
	return string(a.Data), nil
}

// checkCounters compares the objects with the number of commits and the log.
func checkCounters(e *env, commits int) {
	total := 0
	for c := range counters {
		rev, err := e.s.LoadBefore(e.ctx, storage.OID(c), storage.MaxTID)
		e.must("LoadBefore", err)
		n, err := strconv.Atoi(string(rev.Data))
		e.must("counter", err)
		total += n
	}
	if total != commits {
		e.Errorf("the counters add up to %d after %d commits", total, commits)
	}
	log := e.log(e.s)
	if len(log) != commits+1 {
		e.Errorf("the log has %d transactions after %d commits", len(log), commits+1)
	}
	serials := map[storage.OID]storage.TID{}
	var last storage.TID
	for _, txn := range log {
		if txn.TID <= last {
			e.Errorf("transaction %v follows %v in the log", txn.TID, last)
		}
		last = txn.TID
		for _, rec := range txn.Records {
			rev, err := e.s.LoadBefore(e.ctx, rec.OID, txn.TID+1)
			if err != nil || string(rev.Data) != rec.Data || rev.Serial != txn.TID {
				e.Errorf("record %v of %v loads as %q of %v, %v", rec, txn.TID, rev.Data, rev.Serial, err)
			}
			if before := serials[rec.OID]; before != 0 {
				e.wantNext(rec.OID, before, txn.TID)
			}
			serials[rec.OID] = txn.TID
		}
	}
	e.wantLast(last)
}

// wantNext checks that next is the revision of oid that follows serial.
func (e *env) wantNext(oid storage.OID, serial, next storage.TID) {
	e.Helper()
	rev, err := e.s.LoadBefore(e.ctx, oid, serial+1)
	e.must("LoadBefore", err)
	if rev.Next != next {
		e.Errorf("after %v of object %v comes %v, want %v", serial, oid, rev.Next, next)
	}
}
