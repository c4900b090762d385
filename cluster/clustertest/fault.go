package clustertest

import (
	"context"
	"errors"
	"time"
)

// ErrNoAnswer is what a call gets whose answer was lost, or that was not done.
var ErrNoAnswer = errors.New("the leader lock service is not responding")

// Fault is what happens to a call. The zero value is nothing.
type Fault struct {
	Delay time.Duration // passes before anything is done
	// Fails: it is not done. Lost: it is done, and the caller does not learn it. Late: it is not
	// done until Deliver is called. In all three the caller gets ErrNoAnswer, or, if Hangs,
	// nothing until its context ends or a lease's time has passed.
	Fails, Lost, Late bool
	Hangs             bool
}

// Always returns what On takes to have the same happen to all calls.
func Always(f Fault) func(call string) Fault { return func(string) Fault { return f } }

// On sets what happens to calls from now on; nil is nothing. call is the name of the method, of
// cluster.Seat, cluster.Term or the register, such as "Renew" or "CompareAndSet". fault is
// called from all goroutines that use the seat, one at a time, and must not use it.
func (s *Seat) On(fault func(call string) Fault) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fault = fault
}

// Deliver does what was Late, in order, and returns what each would have got for it.
func (s *Seat) Deliver() (errs []error) {
	s.mu.Lock()
	late := s.late
	s.late = nil
	s.mu.Unlock()
	for _, do := range late {
		errs = append(errs, s.place.locked(do))
	}
	return errs
}

// call has do done, with the place locked, and with the fault that the test wants. What do has
// found counts only if there is no error: it may be called later.
func (s *Seat) call(ctx context.Context, name string, do func() error) error {
	var f Fault
	s.mu.Lock()
	if s.fault != nil {
		f = s.fault(name)
	}
	s.mu.Unlock()
	if f.Delay > 0 {
		select {
		case <-time.After(f.Delay):
		case <-ctx.Done():
		}
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	switch {
	case f.Late:
		s.mu.Lock()
		s.late = append(s.late, do)
		s.mu.Unlock()
	case f.Fails:
	default:
		if err := s.place.locked(do); !f.Lost && !f.Hangs {
			return err
		}
	}
	if f.Hangs {
		select {
		case <-time.After(s.place.lease):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return ErrNoAnswer
}
