package clustertest

import (
	"context"
	"errors"
	"time"
)

// ErrNoAnswer is returned by a call that was not executed or whose reply was
// lost.
var ErrNoAnswer = errors.New("the leader lock service is not responding")

// Fault describes a failure to inject into a call. The zero value injects
// nothing.
type Fault struct {
	Delay time.Duration // how long the call waits before anything else happens
	// Fails drops the call. Lost executes the call and drops its reply. Late
	// defers the call until [Election.Deliver]. In all three cases the caller gets
	// [ErrNoAnswer]. If Hangs is also set, the call first blocks until its
	// context is done or a lease period has passed.
	Fails, Lost, Late bool
	Hangs             bool
}

// Always returns a function for [Election.On] that injects f into every call.
func Always(f Fault) func(call string) Fault { return func(string) Fault { return f } }

// On sets the function that chooses a fault for each later call; nil disables
// fault injection. call is the name of a method of [cluster.Election],
// [cluster.Term] or the membership store, such as "Renew" or "CompareAndSet".
// fault is called from the goroutines that use the election, one at a time, and
// must not use the election itself.
func (s *Election) On(fault func(call string) Fault) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fault = fault
}

// Deliver executes the calls that were deferred by [Fault.Late], in order, and
// returns the error that each would have returned.
func (s *Election) Deliver() (errs []error) {
	s.mu.Lock()
	late := s.late
	s.late = nil
	s.mu.Unlock()
	for _, do := range late {
		errs = append(errs, s.service.locked(do))
	}
	return errs
}

// call runs do with the service locked, subject to the injected fault. The caller may use the
// results of do only if call returns nil, because do may run later.
func (s *Election) call(ctx context.Context, name string, do func() error) error {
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
		if err := s.service.locked(do); !f.Lost && !f.Hangs {
			return err
		}
	}
	if f.Hangs {
		select {
		case <-time.After(s.service.lease):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return ErrNoAnswer
}
