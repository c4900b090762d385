package guard

import (
	"context"
	"errors"
	"io"
	"iter"
	"reflect"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

var (
	_ storage.RecordIterator = (*Storage)(nil)
	_ storage.Undoer         = (*Storage)(nil)
)

// stream is one iteration of a backend, together with those nested in it. They share one context, and
// therefore one watchdog, which runs only during their steps.
type stream struct {
	s        *Storage
	op       Op
	caller   context.Context
	ctx      context.Context
	watchdog *deadline.Watchdog

	// For a storage that is not prompt:
	turn      chan struct{} // one slot, held by the running step, so that no iteration ends while a nested one hangs
	abandoned atomic.Bool   // a step was abandoned
}

func (s *Storage) newStream(ctx context.Context, op Op, policy deadline.Policy) *stream {
	st := &stream{s: s, op: op, caller: ctx}
	st.ctx, st.watchdog = deadline.Watch(ctx, policy)
	if !s.r.can.Prompt {
		st.turn = make(chan struct{}, 1)
	}
	return st
}

// judge is [Storage.judge] for the outcome of a step.
func (st *stream) judge(err error) error {
	return st.s.judge(st.caller, st.op, st.watchdog.Explain(err))
}

var errFaulted = errors.New("backend failed during the operation")

// steps yields what the iterator of open does, and ends after an error.
func steps[T any](st *stream, open func() iter.Seq2[T, error], yield func(T, error) bool) {
	st.watchdog.Arm()
	defer st.watchdog.Disarm()
	var seq iter.Seq2[T, error]
	if st.s.r.can.Prompt {
		seq = open()
	} else {
		seq = pulled(st, open)
	}
	for value, err := range seq {
		st.watchdog.Disarm()
		more := yield(value, st.judge(err))
		if more && err == nil && st.s.purpose == Serve && st.s.r.owner.Failed() { // the next step could cost another timeout
			var none T
			yield(none, &failure{errFaulted, st.s.r})
			more = false
		}
		st.watchdog.Arm()
		if !more || err != nil {
			return
		}
	}
}

// pulled runs an iterator in a goroutine that can be abandoned in any step, and at its end.
func pulled[T any](st *stream, open func() iter.Seq2[T, error]) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		var none T
		if err := st.s.r.admit(st.op); err != nil {
			yield(none, err)
			return
		}
		p := &producer[T]{handoff: newHandoff(st.s.r, st.op), resume: make(chan bool, 1)}
		go p.run(st, open)
		suspended := false
		defer func() { // also if the consumer panics
			if suspended {
				p.stop(st)
			}
		}()
		for {
			switch {
			case !p.wait(st.ctx):
				st.abandoned.Store(true)
				yield(none, st.ctx.Err())
				return
			case p.ended && p.err != nil:
				yield(none, p.err)
				return
			case p.ended:
				return
			}
			suspended = true
			if !yield(p.value, p.err) {
				return
			}
			suspended = false
			p.resume <- true
		}
	}
}

// producer is the goroutine of an iterator. It sets the fields of a step before it delivers that.
type producer[T any] struct {
	*handoff
	resume chan bool // whether to continue after a step

	value T
	err   error
	ended bool
}

func (p *producer[T]) run(st *stream, open func() iter.Seq2[T, error]) {
	wanted := true
	st.turn <- struct{}{}
	_, err := protect(p.r, func() (none struct{}, _ error) {
		for p.value, p.err = range open() {
			if wanted = p.deliver(); !wanted {
				break
			}
			<-st.turn
			more := <-p.resume
			st.turn <- struct{}{}
			if !more {
				break
			}
		}
		return none, nil
	})
	<-st.turn
	if wanted {
		p.err, p.ended = err, true
		p.deliver()
	}
}

// stop ends an unfinished iteration, which releases what it holds. The caller has its result by now.
func (p *producer[T]) stop(st *stream) {
	p.resume <- false
	if !p.wait(st.ctx) && !st.abandoned.Swap(true) { // otherwise it waits for a step that is already judged
		_ = st.judge(st.ctx.Err())
	}
}

// records yields the records of open, with guarded blobs.
func (st *stream) records(open func() iter.Seq2[storage.Record, error], yield func(storage.Record, error) bool) {
	steps(st, open, func(r storage.Record, err error) bool {
		st.s.guardBlob(&r)
		return yield(r, err)
	})
}

func (s *Storage) guardBlob(r *storage.Record) {
	if open := r.OpenBlob; open != nil {
		req := request{oid: r.OID, tid: r.TID, viaRecord: true}
		r.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) { return s.openBlob(ctx, req, open) }
	} else if s.r.hidesLostBlob(r.Data) {
		oid, tid := r.OID, r.TID
		r.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) { return s.OpenBlob(ctx, oid, tid) }
	}
}

// hidesLostBlob reports whether a record that was yielded without a blob must have one. A file reports such a loss itself,
// unless a wrapper has transformed the record.
func (r *Replica) hidesLostBlob(record []byte) bool {
	wrapsFile := r.isWrapper && r.can.Sums != nil
	return wrapsFile && compare.IsBlobRecord(record) && r.Supports(reflect.TypeFor[storage.BlobLoader]())
}

// Iterate implements [storage.Storage]. It waits for a busy remote backend for any purpose, because a
// Python server scans its file to find the start.
func (s *Storage) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		st := s.newStream(ctx, OpIterate, s.patientPolicy())
		defer st.watchdog.Stop()
		open := func() iter.Seq2[*storage.Transaction, error] { return s.r.raw.Iterate(st.ctx, from, through) }
		steps(st, open, func(txn *storage.Transaction, err error) bool {
			if err != nil {
				return yield(nil, err)
			}
			out, records := *txn, txn.Records
			out.Records = func(yield func(storage.Record, error) bool) {
				st.records(func() iter.Seq2[storage.Record, error] { return records }, yield)
			}
			return yield(&out, nil)
		})
	}
}

// CurrentRecords implements [storage.RecordIterator].
func (s *Storage) CurrentRecords(ctx context.Context, from storage.OID) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		ctx := s.loading(ctx)
		st := s.newStream(ctx, OpCurrentRecords, s.patientPolicy())
		defer st.watchdog.Stop()
		st.records(func() iter.Seq2[storage.Record, error] {
			return storage.Forwarder{Inner: s.r.raw}.CurrentRecords(st.ctx, from)
		}, func(r storage.Record, err error) bool {
			if err == nil {
				err = s.checkMark(ctx, r.OID, r.TID)
			}
			if err != nil {
				yield(storage.Record{}, err)
				return false
			}
			return yield(r, nil)
		})
	}
}

// UndoLog implements [storage.Undoer]. Neither a long log nor a slow match is a fault, so the timeout applies to each
// step from one transaction to the next. match is never called after UndoLog has returned.
func (s *Storage) UndoLog(ctx context.Context, skip, limit int, match func(storage.TxnInfo) bool) (found []storage.TxnInfo, err error) {
	// step is a transaction for match to decide, or else the result.
	type step struct {
		candidate *storage.TxnInfo
		matches   bool
		found     []storage.TxnInfo
	}
	st := s.newStream(ctx, OpUndoLog, deadline.ReadPolicy(s.r.owner.Timeouts().Read, nil))
	defer st.watchdog.Stop()
	search := func(yield func(*step, error) bool) {
		wanted := true
		found, err := storage.Forwarder{Inner: s.r.raw}.UndoLog(st.ctx, skip, limit, func(info storage.TxnInfo) bool {
			question := &step{candidate: &info}
			wanted = wanted && yield(question, nil)
			return question.matches
		})
		if wanted {
			yield(&step{found: found}, err)
		}
	}
	steps(st, func() iter.Seq2[*step, error] { return search }, func(next *step, failure error) bool {
		switch err = failure; {
		case err != nil:
		case next.candidate != nil:
			next.matches = match == nil || match(*next.candidate)
		default:
			found = next.found
		}
		return true
	})
	return found, err
}
