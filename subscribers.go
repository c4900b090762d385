package raidstorage

import (
	"slices"
	"sync"
)

// subscribers are the active subscriptions to values of type T. Unlike events, these are synchronous calls. The zero value has none.
type subscribers[T any] struct {
	mu  sync.Mutex
	all []*subscriber[T] // replaced, never modified
}

// subscriber is one subscription.
type subscriber[T any] struct {
	// Committer is nil unless the subscription is to the commits of the mirror's other users.
	Committer any

	mu     sync.Mutex // held while notify runs, so that no call is running after cancel returns
	notify func(T)
}

// Add subscribes notify. committer may be nil.
func (subs *subscribers[T]) Add(committer any, notify func(T)) (cancel func()) {
	s := &subscriber[T]{Committer: committer, notify: notify}
	subs.mu.Lock()
	defer subs.mu.Unlock()
	subs.all = append(slices.Clip(subs.all), s)
	return func() {
		subs.mu.Lock()
		subs.all = slices.DeleteFunc(slices.Clone(subs.all), func(o *subscriber[T]) bool { return o == s })
		subs.mu.Unlock()
		s.mu.Lock()
		s.notify = nil
		s.mu.Unlock()
	}
}

// All returns the current subscriptions, which must not be modified.
func (subs *subscribers[T]) All() []*subscriber[T] {
	subs.mu.Lock()
	defer subs.mu.Unlock()
	return subs.all
}

// Call passes value to the subscriber, unless that has canceled.
func (s *subscriber[T]) Call(value T) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.notify != nil {
		s.notify(value)
	}
}
