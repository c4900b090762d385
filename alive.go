package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/deadline"
	"github.com/zeoraid/raidstorage/internal/limits"
)

// Signs of life. A member that is lost while nobody commits or reads would count as a
// copy until somebody needs it, and one that comes back empty would not be noticed at
// all. So each session has a goroutine that looks at it every few seconds:
//
//	Check      if the storage is a Checker: is it still what was opened?
//	LastTID    is its last transaction the mirror's? A commit tells that as well
//
// It holds no lock, and no worker: a member that is busy answers late, and is not
// disturbed. Who fails is dropped as by any other fault, with two exceptions. A slow answer
// drops nobody if the others give no sign either: a slow copy is better than none. And the
// last copy, unless it is Remote, is kept open: a file that was removed lives as long as it is
// open, and what is at its path now is another one. That is told, and looked at again.

const (
	// checkEvery is how often a member is looked at.
	checkEvery = 2 * time.Second
	// checkWithin is how long a Check may take, which promises to take less. It is longer where
	// commits wait longer, or a disk that stalls would be out for the check instead.
	checkWithin = 10 * time.Second
)

// lookAfter is the goroutine of a session that looks for signs of life.
func (s *session) lookAfter() {
	ticker := time.NewTicker(checkEvery)
	defer ticker.Stop()
	commits := s.b.commits.Load()
	for !s.dead.Load() {
		select {
		case <-ticker.C:
		case <-s.quit:
			return
		case <-s.m.ctx.Done():
			return
		}
		if !s.serves() {
			continue
		}
		before := commits
		commits = s.b.commits.Load()
		err := s.checkUp()
		if err == nil && commits == before {
			err = s.checkEnd()
		}
		s.found(err)
	}
}

// serves tells whether s is that of a member in sync.
func (s *session) serves() bool { return slices.Contains(s.m.view.Load().sessions, s) }

// probe makes a health check call to s, which may ignore its context. Unless patient is set, a
// timeout is reported to found at once, but nothing more is asked until the call has returned.
func probe[T any](s *session, op string, timeout time.Duration, patient bool, fn func(context.Context) (T, error)) (T, error) {
	wrap := func(err error) error {
		if errors.Is(err, context.DeadlineExceeded) {
			err = fmt.Errorf("no heartbeat for %v: %w", timeout, err)
		}
		return &BackendError{Backend: s.b.cfg.Name, Op: op, Err: err}
	}
	return deadline.Call(s.m.ctx, deadline.Policy{Timeout: timeout}, func(ctx context.Context) (T, error) {
		reported := make(chan struct{})
		stop := context.AfterFunc(ctx, func() {
			defer close(reported)
			if !patient {
				s.found(wrap(ctx.Err()))
			}
		})
		value, err := fn(ctx)
		if !stop() {
			<-reported
			err = ctx.Err()
		}
		if err != nil {
			err = wrap(err)
		}
		return value, err
	})
}

// checkUp asks s whether it still is what was opened, if it can tell.
func (s *session) checkUp() error {
	c, err := Can[Checker](s.storage)
	if err != nil {
		return nil
	}
	timeouts := s.m.tuned().Timeouts
	within := max(checkWithin, silenceOf(max(timeouts.Vote, timeouts.Finish)))
	_, err = probe(s, "check", within, false, func(ctx context.Context) (struct{}, error) { return struct{}{}, c.Check(ctx) })
	return err
}

// checkEnd compares the last transaction of s with the mirror's.
func (s *session) checkEnd() error {
	m := s.m
	seen := m.view.Load().last
	patient := Supports(s.storage, reflect.TypeFor[Checker]()) // it has just said that it lives
	last, err := probe(s, "last tid", m.tuned().Timeouts.Read, patient, s.storage.LastTID)
	switch {
	case patient && late(err):
		return nil
	case err != nil || s.dead.Load() || m.closing():
		return err
	case last < seen:
		return &BackendError{Backend: s.b.cfg.Name, Op: "last tid",
			Err: fmt.Errorf("log ends at %v, before the last acknowledged transaction %v: the backend lost transactions or holds a different database", last, seen)}
	case len(m.pipeline.slot) > 0 || m.pipeline.youngest() != nil || m.doubts.open.Load():
		return nil // one of ours may be under way
	case last > m.view.Load().last: // read last: now it has all that were under way when s answered
		m.doubts.foreign.Store(true)
		s.b.wake()
	}
	return nil
}

// found does what follows from a look at s.
func (s *session) found(err error) {
	m := s.m
	if m.closing() || err != nil && (Classify(err) != ClassFailure || errors.Is(err, ErrClosed)) {
		return
	}
	busy := late(err) && !s.othersLive()
	s.applyProbe(err, busy, s.remote == nil || late(err))
}

// othersLive tells whether another member in sync gives signs of life. If none does, that a call
// is late is the load of this machine, or the network.
func (s *session) othersLive() bool {
	return slices.ContainsFunc(s.m.view.Load().sessions, func(o *session) bool {
		return o != s && (o.remote == nil || time.Since(o.remote.Heard()) < limits.Silence)
	})
}

// late tells whether err says that something took too long, and no more.
func late(err error) bool {
	timeout, ok := errors.AsType[interface {
		error
		Timeout() bool
	}](err)
	return ok && timeout.Timeout()
}
