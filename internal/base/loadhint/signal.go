package loadhint

import "sync/atomic"

// Signal wakes the feeds that wait for a storage. The storage raises it after each commit has become visible, and when
// it closes or its history changes. The zero value is ready to use.
type Signal struct {
	waiting atomic.Pointer[chan struct{}] // nil unless a feed has listened since the last Raise
}

// Raise wakes all that have listened before. It does not block.
func (s *Signal) Raise() {
	if waiting := s.waiting.Swap(nil); waiting != nil {
		close(*waiting)
	}
}

// next returns a channel that the next Raise closes.
func (s *Signal) next() <-chan struct{} {
	for {
		if waiting := s.waiting.Load(); waiting != nil {
			return *waiting
		}
		s.waiting.CompareAndSwap(nil, new(make(chan struct{})))
	}
}

// Listen is called by a storage before it determines the result and sets Announced.
func (h *Head) Listen(s *Signal) {
	if h.Waits {
		h.Changed = s.next()
	}
}
