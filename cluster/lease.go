package cluster

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/backoff"
)

// initialLease is what a lease is taken for until the first renewal has told how long it is.
const initialLease = 3 * time.Second

// lease is how long the seat is certainly ours.
type lease struct {
	length atomic.Int64 // a time.Duration, 0 until it is known
	until  atomic.Int64 // by Config.Clock; 0: it was never renewed
}

// extend notes a renewal that was sent at a moment. A tenth is kept off, for clocks that do not
// run equally fast.
func (l *lease) extend(sent, length time.Duration) {
	l.length.Store(int64(length))
	l.until.Store(int64(sent + length - length/10))
}

// expire is for who gives the seat up.
func (l *lease) expire() { l.until.Store(0) }

// remaining is what is left of it, nothing if it may be over.
func (l *lease) remaining(now time.Duration) time.Duration {
	return max(time.Duration(l.until.Load())-now, 0)
}

// duration is how long it lasts.
func (l *lease) duration() time.Duration {
	if d := time.Duration(l.length.Load()); d > 0 {
		return d
	}
	return initialLease
}

// renewLoop renews the lease, three times in its time, until the term is over. It goes on when the
// seat cannot be reached: the host leads until it learns of another term. A take-over that makes no
// progress is given up.
func (t *Tenure) renewLoop() {
	var works chan struct{} // closed when the last question whether the server works is answered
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
			// It hangs, and others may take over. When they have, it must learn of it.
			if err = t.request(t.term.Confirm); err == nil {
				continue // that was the pause: if it was only slow the lease is still ours
			}
		case <-t.life.Done():
			return
		}
		if _, deposed := errors.AsType[*raidstorage.DeposedError](err); deposed {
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

// checkLiveness asks the server whether it works, in a goroutine of its own, as it may hang.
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
		me := t.r.Me()
		if !t.isServing() {
			me.Failure = t.me.Failure
		}
		if me.Config != t.me.Config || me.Failure != t.me.Failure {
			if err := t.term.Describe(ctx, me, ""); err != nil {
				return err
			}
			t.me = me
			t.r.recordDescription(t, me)
		}
		return nil
	})
}

// request asks the seat something, no longer than half of the lease.
func (t *Tenure) request(call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(t.life, t.lease.duration()/2)
	defer cancel()
	return t.Notice(call(ctx))
}

// Fresh returns nil if this host was the leader at some moment after the call began. Its state was current
// at that moment, because no other host can have acknowledged a commit. While the lease is valid, Fresh
// sends no request. An error means that another host may be the leader.
//
// Call Fresh before answering a question about the latest state, such as the last tid: a partitioned leader
// may not know that it has a successor. It is intended for [zeoserver.Config.Fresh].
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

// confirmQueue are questions whether the term stands. Whoever asks needs an answer to a question that
// was sent later than his own; all who wait share it.
type confirmQueue struct {
	mu      sync.Mutex    // guards the fields below
	pending *confirmRound // has not begun
	running bool
	closed  bool
}

type confirmRound struct {
	done chan struct{}
	err  error // set before done is closed
}

// next returns the next round to begin.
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

// run asks as long as somebody waits.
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

// close has no further rounds begin: the term's goroutines are waited for.
func (q *confirmQueue) close() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
}

// confirmTerm asks the seat and the members at the same time whether the term is still the last one.
// One of them is enough: who leads next is given the seat first, and then all the members.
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
