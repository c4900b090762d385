package cluster

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/backoff"
)

// firstLease is what a lease is taken for until the first renewal has told how long it is.
const firstLease = 3 * time.Second

// lease is how long the seat is certainly ours.
type lease struct {
	length atomic.Int64 // a time.Duration, 0 until it is known
	until  atomic.Int64 // by Config.Clock; 0: it was never renewed
}

// renewed notes a renewal that was sent at a moment. A tenth is kept off, for clocks that do not
// run equally fast.
func (l *lease) renewed(sent, length time.Duration) {
	l.length.Store(int64(length))
	l.until.Store(int64(sent + length - length/10))
}

// over is for who gives the seat up.
func (l *lease) over() { l.until.Store(0) }

// left is what is left of it, nothing if it may be over.
func (l *lease) left(now time.Duration) time.Duration {
	return max(time.Duration(l.until.Load())-now, 0)
}

// time is how long it lasts.
func (l *lease) time() time.Duration {
	if d := time.Duration(l.length.Load()); d > 0 {
		return d
	}
	return firstLease
}

// keep renews the lease, three times in its time, until the term is over. It goes on when the
// seat cannot be reached: the host leads until it learns of another term. A take-over that makes no
// progress is given up.
func (t *Tenure) keep() {
	var works chan struct{} // closed when the last question whether the server works is answered
	for {
		if why := t.stalls(); why != nil {
			t.leave(why)
			return
		}
		if works == nil {
			works = t.askWorks()
		}
		err := error(nil)
		select {
		case <-works:
			works = nil
			err = t.renew()
			t.yield()
			t.stepDown(err == nil)
		case <-time.After(t.lease.time() / 3):
			// It hangs, and others may take over. When they have, it must learn of it.
			if err = t.ask(t.term.Confirm); err == nil {
				continue // that was the pause: if it was only slow the lease is still ours
			}
		case <-t.life.Done():
			return
		}
		if _, deposed := errors.AsType[*raidstorage.DeposedError](err); deposed {
			return
		}
		every := t.lease.time() / 3
		if err != nil && t.life.Err() == nil {
			t.r.seatFailed("renew the lease", err)
			every /= 3
		}
		if backoff.Sleep(t.life, every) != nil {
			return
		}
	}
}

// askWorks asks the server whether it works, in a goroutine of its own, as it may hang.
func (t *Tenure) askWorks() chan struct{} {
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

// A leader without commits waits for members to come back from stuckFor, twice as long each time
// that it has led in vain, to stuckMost.
const stuckFor, stuckMost = 5 * time.Second, time.Minute

// yield hands over to a host that reaches more members, when this one reaches too few for commits.
// That one only takes it that it does, and may be no better: then it hands back.
func (t *Tenure) yield() {
	t.mu.Lock()
	service := t.service
	t.mu.Unlock()
	if service == nil || service.Commits == nil {
		return
	}
	if service.Commits() {
		t.stuck = time.Time{}
		t.r.yielded.Store(0)
		return
	}
	if t.stuck.IsZero() {
		t.stuck = time.Now()
	}
	me := t.r.cfg.Host()
	hosts := successors(me, t.r.Status().Hosts)
	i := slices.IndexFunc(hosts, func(h Host) bool { return len(h.Reaches) > len(me.Reaches) })
	patience := backoff.Delay(stuckFor, stuckMost, int(t.r.yielded.Load())+1)
	if i >= 0 && time.Since(t.stuck) >= patience && t.ctx.Err() == nil {
		t.r.yielded.Add(1)
		t.end(&handOverError{hosts[i].Name})
	}
}

func (t *Tenure) renew() error {
	return t.ask(func(ctx context.Context) error {
		sent := t.r.cfg.Clock()
		length, err := t.term.Renew(ctx)
		if err != nil {
			return err
		}
		t.lease.renewed(sent, length)
		t.r.seatAnswers()
		me := t.r.Me()
		if !t.isServing() {
			me.Failure = t.me.Failure
		}
		if me.Config != t.me.Config || me.Failure != t.me.Failure {
			if err := t.term.Describe(ctx, me, ""); err != nil {
				return err
			}
			t.me = me
			t.r.described(t, me)
		}
		return nil
	})
}

// ask asks the seat something, no longer than half of the lease.
func (t *Tenure) ask(question func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(t.life, t.lease.time()/2)
	defer cancel()
	return t.Notice(question(ctx))
}
