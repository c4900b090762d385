package raidstorage

import (
	"context"
	"iter"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/limits"
	"github.com/zeoraid/raidstorage/internal/opening"
	"github.com/zeoraid/raidstorage/internal/pausetimer"
)

// Each call to a member may hang, whatever the member promises. So there is one way for each
// kind of call, which says who waits, for how long, and what becomes of the call:
//
//	a client's read      read (read.go)       in the client's goroutine; a member that is late is out, and another one is asked
//	a step of a commit   commitRound          on the members' workers, all at once; who hangs is out, and a late answer is thrown away
//	several at once      round (round.go)     the same, with a fixed deadline
//	one member           onWorker (round.go)  the same; it may go on as long as it makes progress
//	one that writes      mending              the same; it is no fault of the member if it fails (verify_mend.go)
//	a log, step by step  timely               in the caller's goroutine; each step may take as long as a read
//	other iterators      stepwise             the same
//	one short call       within, patiently    in the caller's goroutine, for storages that obey their context
//	a part of a pack     leave (leave.go)     in a goroutine of its own, which is left to itself if it does not end
//	a blob's bytes       steadily             the same; each step may take as long as a read (verify_mend_blob.go)
//	blobs before a vote  takeBlobs            the same; who is late gets them with the vote (blob_take.go)
//	a sign of life       inTime (alive.go)    the same; nothing more is asked until it has returned
//
// Deadlines are for members that make no progress. What was asked for may take the longer
// the larger it is, and a Remote that is busy says so. Time in which this process did not run
// counts against no backend, so deadlines use package pausetimer. Rates are in pace.go.

const (
	// perRecord and bytesPerSecond are what the slowest server needs that is not broken.
	perRecord      = time.Millisecond
	bytesPerSecond = 4 << 20
)

// silenceOf is silence for a call with this timeout: who sets a longer one than the default
// knows of disks that stall.
func silenceOf(timeout time.Duration) time.Duration { return max(limits.Silence, timeout/6) }

// workFor is how much longer an answer may take for so much data.
func workFor(records int, bytes int64) time.Duration {
	return time.Duration(records)*perRecord + time.Duration(float64(bytes)/bytesPerSecond*float64(time.Second))
}

// timely is a storage of which each single step may take no longer than a read: a
// backend that hangs must not hold up what reads a whole log, such as a recovery, a
// comparison under the commit slot, or the start. What the consumer does with the
// steps takes as long as it takes. It has no optional interfaces.
type timely struct {
	Storage
	timeout func() time.Duration
	remote  Remote // the storage, if it is one; else nil
}

// within makes one call with the deadline.
func within[T any](ctx context.Context, timeout time.Duration, ask func(context.Context) (T, error)) (T, error) {
	ctx, cancel := pausetimer.WithTimeout(ctx, timeout)
	defer cancel()
	return ask(ctx)
}

// asked is within for a storage that may be busy.
func asked[T any](ctx context.Context, t timely, ask func(context.Context) (T, error)) (T, error) {
	if t.remote == nil {
		return within(ctx, t.timeout(), ask)
	}
	inside, cancel := context.WithCancel(ctx)
	defer cancel()
	w := newStepWatch(ctx, inside, cancel, t.timeout(), t.remote)
	defer w.stop()
	value, err := ask(inside)
	return value, w.explain(err)
}

// LoadBefore implements Storage.
func (t timely) LoadBefore(ctx context.Context, oid OID, before TID) (Revision, error) {
	return asked(ctx, t, func(ctx context.Context) (Revision, error) { return t.Storage.LoadBefore(ctx, oid, before) })
}

// LastTID implements Storage.
func (t timely) LastTID(ctx context.Context) (TID, error) { return asked(ctx, t, t.Storage.LastTID) }

// NewOIDs implements Storage.
func (t timely) NewOIDs(ctx context.Context, n int) ([]OID, error) {
	return asked(ctx, t, func(ctx context.Context) ([]OID, error) { return t.Storage.NewOIDs(ctx, n) })
}

// Iterate implements Storage.
func (t timely) Iterate(ctx context.Context, from, through TID) iter.Seq2[*Transaction, error] {
	return stepwise(ctx, t.timeout(), t.remote, func(ctx context.Context, watch *stepWatch) iter.Seq2[*Transaction, error] {
		return func(yield func(*Transaction, error) bool) {
			for txn, err := range t.Storage.Iterate(ctx, from, through) {
				if err == nil {
					out := *txn
					out.Records = eachStep(watch, txn.Records)
					txn = &out
				}
				if !yield(txn, err) {
					return
				}
			}
		}
	})
}

// stepWatch ends a call, or an iteration, whose storage does not go on.
type stepWatch struct {
	ctx     context.Context // the caller's
	fired   context.Context // ends with the iteration
	cancel  func()
	timeout time.Duration
	remote  Remote    // asked before the end; may be nil
	all     *patience // of the call that this is a part of; may be nil

	mu    sync.Mutex // guards the fields below
	timer *pausetimer.Timer
	step  int // odd while the storage is at work
}

// newStepWatch lets the time run.
func newStepWatch(ctx, inside context.Context, cancel func(), timeout time.Duration, remote Remote) *stepWatch {
	w := &stepWatch{ctx: ctx, fired: inside, cancel: cancel, timeout: timeout, remote: remote, all: patienceOf(ctx), step: 1}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.timer = pausetimer.AfterFunc(timeout, w.expire)
	return w
}

func (w *stepWatch) start() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.step |= 1
	w.timer.Reset(w.timeout)
}

func (w *stepWatch) stop() {
	w.all.progress(0)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.step = (w.step | 1) + 1
	w.timer.Stop()
}

// expire ends the iteration, unless its storage is busy for a reason.
func (w *stepWatch) expire() {
	w.mu.Lock()
	step := w.step
	w.mu.Unlock()
	if step%2 == 0 {
		return
	}
	busy := w.remote != nil && w.remote.Check(w.fired) == nil
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.step != step: // it has gone on meanwhile
	case busy:
		w.all.progress(0)
		w.timer.Reset(w.timeout)
	default:
		w.cancel()
	}
}

// explain says that an error is that of the deadline, if it is.
func (w *stepWatch) explain(err error) error {
	if err != nil && w.fired.Err() != nil && w.ctx.Err() == nil {
		return &LateError{After: w.timeout, Hint: "read-timeout"}
	}
	return err
}

// stepwise runs an iteration of a storage with a deadline for each step. A remote storage is
// asked first whether it is busy.
func stepwise[T any](ctx context.Context, timeout time.Duration, remote Remote,
	source func(context.Context, *stepWatch) iter.Seq2[T, error]) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		inside, cancel := context.WithCancel(ctx)
		defer cancel()
		w := newStepWatch(ctx, inside, cancel, timeout, remote)
		defer w.stop()
		eachStep(w, source(inside, w))(yield)
	}
}

// eachStep lets the time run only while seq is at work.
func eachStep[T any](w *stepWatch, seq iter.Seq2[T, error]) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		w.start()
		for v, err := range seq {
			w.stop()
			if !yield(v, w.explain(err)) {
				return
			}
			w.start()
		}
		w.stop()
	}
}

// patience is the deadline of a call that does a lot, such as to compare, or to copy a
// transaction: nobody knows before how much it is. The deadline is for a member that makes
// no progress, so each step that was made moves it. It travels with the context of the call,
// so that steps of others at the same member do not count.
type patience struct {
	timeout time.Duration
	began   time.Time
	moved   atomic.Int64 // since began: when the last step was made, and what the next one may take
	outer   *patience    // of the call that this one is a part of, if it has one
	told    func()       // tells who waits for a start that this is a part of; nil: nobody
}

type patienceKey struct{}

// patienceOf returns what the call has to which ctx belongs; nil if its deadline is fixed.
func patienceOf(ctx context.Context) *patience {
	p, _ := ctx.Value(patienceKey{}).(*patience)
	return p
}

// withPatience lets the time run.
func withPatience(ctx context.Context, timeout time.Duration) (context.Context, *patience) {
	p := &patience{timeout: timeout, began: time.Now(), outer: patienceOf(ctx)}
	if opening.Observed(ctx) { // somebody waits for a start, too
		p.told = func() { StillOpening(ctx) }
	}
	return context.WithValue(ctx, patienceKey{}, p), p
}

// progress tells that a step was made. The next one may take work longer than the timeout.
func (p *patience) progress(work time.Duration) {
	if p != nil && p.told != nil {
		p.told()
	}
	for ; p != nil; p = p.outer {
		if moved := int64(time.Since(p.began) + work); moved > p.moved.Load() {
			p.moved.Store(moved)
		}
	}
}

// excuse moves the deadline by a time in which the process did not run.
func (p *patience) excuse(paused time.Duration) { p.moved.Add(int64(paused)) }

// left is how long the call may still take without a step.
func (p *patience) left() time.Duration {
	return time.Duration(p.moved.Load()) + p.timeout - time.Since(p.began)
}

// patiently makes one call that ends when it makes no progress for the timeout.
func patiently[T any](ctx context.Context, timeout time.Duration, ask func(context.Context) (T, error)) (T, error) {
	inside, cancel := context.WithCancel(ctx)
	defer cancel()
	inside, p := withPatience(inside, timeout)
	var timer *pausetimer.Timer
	set := make(chan struct{})
	timer = pausetimer.AfterFunc(timeout, func() {
		<-set
		p.excuse(timer.Paused())
		if left := p.left(); left > 0 {
			timer.Reset(left)
		} else {
			cancel()
		}
	})
	close(set)
	defer timer.Stop()
	value, err := ask(inside)
	if err != nil && inside.Err() != nil && ctx.Err() == nil && !isA[*iterationError](err) {
		err = &LateError{After: timeout, Hint: "vote-timeout, without progress"}
	}
	return value, err
}
