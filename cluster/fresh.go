package cluster

import (
	"context"
	"errors"
	"sync"
)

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
	if t.lease.left(t.r.cfg.Clock()) > 0 {
		return nil
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	round, err := t.asked.next(t)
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

// rounds are questions whether the term stands. Whoever asks needs an answer to a question that
// was sent later than his own; all who wait share it.
type rounds struct {
	mu      sync.Mutex // guards the fields below
	waiting *round     // has not begun
	running bool
	closed  bool
}

type round struct {
	done chan struct{}
	err  error // set before done is closed
}

// next returns the next round to begin.
func (q *rounds) next(t *Tenure) (*round, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return nil, errSeatLeft
	}
	if q.waiting == nil {
		q.waiting = &round{done: make(chan struct{})}
	}
	if !q.running {
		q.running = true
		t.group.Go(func() { q.run(t) })
	}
	return q.waiting, nil
}

// run asks as long as somebody waits.
func (q *rounds) run(t *Tenure) {
	for {
		q.mu.Lock()
		now := q.waiting
		q.waiting = nil
		q.running = now != nil
		q.mu.Unlock()
		if now == nil {
			return
		}
		now.err = t.stands()
		close(now.done)
	}
}

// close has no further rounds begin: the term's goroutines are waited for.
func (q *rounds) close() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
}

// stands asks the seat and the members at the same time whether the term is still the last one.
// One of them is enough: who leads next is given the seat first, and then all the members.
func (t *Tenure) stands() error {
	t.mu.Lock()
	service := t.service
	t.mu.Unlock()
	ask := []func(context.Context) error{t.term.Confirm}
	if service != nil && service.Stands != nil {
		ask = append(ask, service.Stands)
	}
	ctx, cancel := context.WithTimeout(t.life, t.lease.time())
	defer cancel()
	answers := make(chan error, len(ask))
	for _, question := range ask {
		t.group.Go(func() { answers <- t.Notice(question(ctx)) })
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
