package cluster

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/storage"
)

// initialLease is the assumed lease period until the first renewal has returned the real one.
const initialLease = 3 * time.Second

// lease tracks how long this host certainly holds the leader lock.
type lease struct {
	length atomic.Int64 // a time.Duration; 0 until it is known
	until  atomic.Int64 // by Config.Clock; 0 if there is no lease
}

// extend records a renewal that was sent at the given time. It deducts a tenth for clock drift.
func (l *lease) extend(sent, length time.Duration) {
	l.length.Store(int64(length))
	l.until.Store(int64(sent + length - length/10))
}

// expire must be called before the lock is released.
func (l *lease) expire() { l.until.Store(0) }

// remaining returns how long the lease is certainly valid, or 0.
func (l *lease) remaining(now time.Duration) time.Duration {
	return max(time.Duration(l.until.Load())-now, 0)
}

// duration returns the lease period.
func (l *lease) duration() time.Duration {
	if d := time.Duration(l.length.Load()); d > 0 {
		return d
	}
	return initialLease
}

// renewLoop renews the lease three times per period until the term ends, provided that the server
// is responsive and a takeover makes progress (rule H8). It keeps trying while the election service
// is unreachable: the host leads until it learns of a later term.
func (t *Tenure) renewLoop() {
	var works chan struct{} // closed when the pending liveness check returns
	for {
		if why := t.checkStalled(); why != nil {
			t.abandon(why)
			return
		}
		if works == nil {
			works = t.checkLiveness()
		}
		err := error(nil)
		select {
		case <-works:
			works = nil
			err = t.renew()
			t.yieldIfStuck()
			t.stepDown(err == nil)
		case <-time.After(t.lease.duration() / 3):
			// The server hangs, so another host may take over. This host must notice that (rule
			// H6).
			if err = t.request(t.term.Confirm); err == nil {
				continue // no further delay, as a merely slow server can still renew in time
			}
		case <-t.life.Done():
			return
		}
		if _, deposed := errors.AsType[*storage.DeposedError](err); deposed {
			return
		}
		every := t.lease.duration() / 3
		if err != nil && t.life.Err() == nil {
			t.r.recordServiceError("renew the lease", err)
			every /= 3
		}
		if backoff.Sleep(t.life, every) != nil {
			return
		}
	}
}

// checkLiveness runs Service.Works in a goroutine, because it may hang. The channel is closed when
// it returns.
func (t *Tenure) checkLiveness() chan struct{} {
	answered := make(chan struct{})
	t.mu.Lock()
	service := t.service
	t.mu.Unlock()
	if service == nil || service.Works == nil {
		close(answered)
		return answered
	}
	t.group.Go(func() {
		service.Works()
		close(answered)
	})
	return answered
}

func (t *Tenure) renew() error {
	return t.request(func(ctx context.Context) error {
		sent := t.r.cfg.Clock()
		length, err := t.term.Renew(ctx)
		if err != nil {
			return err
		}
		t.lease.extend(sent, length)
		t.r.clearServiceError()
		return t.describe(ctx)
	})
}

// describe updates the stored description of the leader if it has changed.
func (t *Tenure) describe(ctx context.Context) error {
	if err := t.describing.Acquire(ctx, 1); err != nil {
		return err
	}
	defer t.describing.Release(1)
	me := t.r.Me()
	if t.isRepeatingLocked() { // me may already have the digest of the next term
		return nil
	}
	if !t.isServing() {
		me.Failure = t.me.Failure
	}
	if me.Config == t.me.Config && me.Failure == t.me.Failure && me.Agreed.version() == t.me.Agreed.version() {
		return nil
	}
	if err := t.term.Describe(ctx, me, ""); err != nil {
		return err
	}
	t.me = me
	t.r.recordDescription(t, me)
	return nil
}

// request calls the election service with a timeout of half a lease period.
func (t *Tenure) request(call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(t.life, t.lease.duration()/2)
	defer cancel()
	return t.Notice(call(ctx))
}

// Fresh returns nil if this host was the leader at some moment after the call began. Its state was
// current at that moment, because no other host can have acknowledged a commit. While the lease is
// valid, Fresh sends no request. An error means that another host may be the leader.
//
// Call Fresh before answering a question about the latest state, such as the last tid: a
// partitioned leader may not know that it has a successor. It is intended for
// [zeoserver.Config.Fresh].
func (t *Tenure) Fresh(ctx context.Context) error {
	if err := context.Cause(t.life); err != nil {
		return err
	}
	if t.lease.remaining(t.r.cfg.Clock()) > 0 {
		return nil
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	round, err := t.confirms.next(t)
	if err != nil {
		return err
	}
	select {
	case <-round.done:
		return round.err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// confirmQueue batches confirmations of the term. Each caller needs a round that begins after its
// own call (rule H9), and all waiting callers share the next one.
type confirmQueue struct {
	mu      sync.Mutex    // guards the fields below
	pending *confirmRound // the next round, which has not begun
	running bool
	closed  bool
}

type confirmRound struct {
	done chan struct{}
	err  error // set before done is closed
}

// next returns the next round, and makes sure that it will run.
func (q *confirmQueue) next(t *Tenure) (*confirmRound, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return nil, errNotLeader
	}
	if q.pending == nil {
		q.pending = &confirmRound{done: make(chan struct{})}
	}
	if !q.running {
		q.running = true
		t.group.Go(func() { q.run(t) })
	}
	return q.pending, nil
}

// run executes rounds while callers are waiting.
func (q *confirmQueue) run(t *Tenure) {
	for {
		q.mu.Lock()
		now := q.pending
		q.pending = nil
		q.running = now != nil
		q.mu.Unlock()
		if now == nil {
			return
		}
		now.err = t.confirmTerm()
		close(now.done)
	}
}

// close prevents further rounds, so that the term's goroutines can be awaited.
func (q *confirmQueue) close() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
}

// confirmTerm asks the election service and the backends concurrently whether the term is still the
// latest. One confirmation suffices, because a successor acquires both the lock and the backends
// before it commits.
func (t *Tenure) confirmTerm() error {
	t.mu.Lock()
	service := t.service
	t.mu.Unlock()
	ask := []func(context.Context) error{t.term.Confirm}
	if service != nil && service.Stands != nil {
		ask = append(ask, service.Stands)
	}
	ctx, cancel := context.WithTimeout(t.life, t.lease.duration())
	defer cancel()
	answers := make(chan error, len(ask))
	for _, call := range ask {
		t.group.Go(func() { answers <- t.Notice(call(ctx)) })
	}
	var errs []error
	for range ask {
		err := <-answers
		if err == nil {
			return nil
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
