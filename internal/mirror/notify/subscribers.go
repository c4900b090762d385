package notify

import (
	"slices"
	"sync"
)

// Subscribers are the active subscriptions to values of type T. The zero value has none.
type Subscribers[T any] struct {
	mu  sync.Mutex
	all []*Subscriber[T] // replaced, never modified
}

// Subscriber is one subscription.
type Subscriber[T any] struct {
	// Committer is nil unless the subscription is to the commits of the mirror's other users.
	Committer any

	mu     sync.Mutex // held while notify runs, so that no call is running after cancel returns
	notify func(T)
}

// Add subscribes notify. committer may be nil.
func (subs *Subscribers[T]) Add(committer any, notify func(T)) (cancel func()) {
	s := &Subscriber[T]{Committer: committer, notify: notify}
	subs.mu.Lock()
	defer subs.mu.Unlock()
	subs.all = append(slices.Clip(subs.all), s)
	return func() {
		subs.mu.Lock()
		subs.all = slices.DeleteFunc(slices.Clone(subs.all), func(o *Subscriber[T]) bool { return o == s })
		subs.mu.Unlock()
		s.mu.Lock()
		s.notify = nil
		s.mu.Unlock()
	}
}

// All returns the current subscriptions, which must not be modified.
func (subs *Subscribers[T]) All() []*Subscriber[T] {
	subs.mu.Lock()
	defer subs.mu.Unlock()
	return subs.all
}

// Call passes value to the subscriber, unless that has canceled.
func (s *Subscriber[T]) Call(value T) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.notify != nil {
		s.notify(value)
	}
}
