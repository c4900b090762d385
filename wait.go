package raidstorage

import (
	"context"
	"fmt"
	"time"
)

// WaitFor waits until the mirror is in the given condition, however briefly. It returns
// [ErrClosed] if the mirror is closed. If ctx is done first, the error wraps the context's error
// and describes the condition that the mirror is in instead.
//
// The condition reflects only the faults that the mirror has noticed. A backend that has just
// become unreachable counts as in sync until a call or a health check fails.
func (m *Mirror) WaitFor(ctx context.Context, want Condition) error {
	s, err := m.waitUntil(ctx,
		func(s Status) bool { return s.Condition == want },
		func(e Event) bool { return e.Condition == want })
	if err != nil {
		return fmt.Errorf("the mirror is %s, not %v: %w", withReason(s.Condition, s.Reason), want, err)
	}
	return nil
}

// WaitForBackend is like [Mirror.WaitFor], but waits until the named backend is in the given
// state. It returns an [*InvalidError] if the mirror has no such backend.
func (m *Mirror) WaitForBackend(ctx context.Context, name string, want State) error {
	var found *BackendStatus
	_, err := m.waitUntil(ctx,
		func(s Status) bool {
			found = nil
			for _, b := range s.Backends {
				if b.Name == name {
					found = &b
				}
			}
			return found == nil || found.State == want
		},
		func(e Event) bool { return e.Backend == name && e.To == want })
	switch {
	case found == nil:
		return &InvalidError{Op: "wait", Reason: fmt.Sprintf("unknown backend %q", name)}
	case err != nil:
		return fmt.Errorf("backend %s is %s, not %v: %w", name, withReason(found.State, found.Reason), want, err)
	}
	return nil
}

// waitPollInterval is how often waitUntil reads the status without an event. Commits can become
// blocked or unblocked, which changes the condition, while no backend changes its state.
const waitPollInterval = 250 * time.Millisecond

// waitUntil waits until holds accepts the status or entered accepts a state change, which catches
// states that end before the status is read. It returns the last status that it has read.
func (m *Mirror) waitUntil(ctx context.Context, holds func(Status) bool, entered func(Event) bool) (Status, error) {
	watch, stop := context.WithCancel(ctx)
	defer stop()
	events := m.Watch(watch)
	poll := time.NewTicker(waitPollInterval)
	defer poll.Stop()
	for {
		s := m.Status()
		reached := holds(s)
		switch {
		case m.ctx.Err() != nil:
			return s, ErrClosed
		case reached:
			return s, nil
		case ctx.Err() != nil:
			return s, ctx.Err()
		}
		select {
		case e := <-events: // the channel is closed only in the cases above
			if e.Kind == EventState && entered(e) {
				return s, nil
			}
		case <-poll.C:
		}
	}
}

func withReason(state fmt.Stringer, reason string) string {
	if reason == "" {
		return state.String()
	}
	return fmt.Sprintf("%v (%s)", state, reason)
}
