package zeoserver

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
)

// memoryBudget limits the memory of all connections together: partially received large messages,
// staged transactions, loaded records, and unsent replies. Small amounts per connection are not counted.
//
// A user that can spill to a file calls tryCharge. The reader of a large message waits in grow. Other
// users, such as loads, call charge, which leaves less for the rest. One share at a time may exceed
// the limit, so that a message of any size gets through and users with partial messages cannot deadlock.
type memoryBudget struct {
	limit int64
	used  atomic.Int64 // changed under mu

	mu        sync.Mutex // guards the fields below
	overdrawn *memoryShare
	waiting   []*memoryWaiter
}

// memoryShare is the memory charged to one user. It is not safe for concurrent use.
type memoryShare struct{ held int64 }

type memoryWaiter struct {
	share   *memoryShare
	more    int64
	granted chan struct{}
}

// unaccountedBytes is how much of each kind a connection may hold without being charged, and
// memoryStep is the granularity of charges.
const (
	unaccountedBytes = 64 << 10
	memoryStep       = 256 << 10
)

// exhausted reports whether the budget is used up.
func (m *memoryBudget) exhausted() bool { return m.used.Load() >= m.limit }

// isHalfFree reports whether less than half of the budget is used.
func (m *memoryBudget) isHalfFree() bool { return m.used.Load() < m.limit/2 }

// charge charges n bytes regardless of the limit. A negative n releases memory.
func (m *memoryBudget) charge(n int64) {
	if n == 0 {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.used.Add(n)
	m.grantLocked()
}

// tryCharge charges n bytes if they are available, and reports whether it did.
func (m *memoryBudget) tryCharge(n int64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.used.Load()+n > m.limit {
		return false
	}
	m.used.Add(n)
	return true
}

// grow blocks until s holds size bytes or ctx is done.
func (m *memoryBudget) grow(ctx context.Context, s *memoryShare, size int64) error {
	if size <= s.held {
		return nil
	}
	w := &memoryWaiter{s, size - s.held, make(chan struct{})}
	m.mu.Lock()
	m.waiting = append(m.waiting, w)
	m.grantLocked()
	m.mu.Unlock()
	select {
	case <-w.granted:
		return nil
	case <-ctx.Done():
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if i := slices.Index(m.waiting, w); i >= 0 {
		m.waiting = slices.Delete(m.waiting, i, i+1)
	}
	return context.Cause(ctx)
}

// add charges n more bytes to s regardless of the limit.
func (m *memoryBudget) add(s *memoryShare, n int64) {
	m.charge(n)
	s.held += n
}

// shrink releases what s holds above size.
func (m *memoryBudget) shrink(s *memoryShare, size int64) {
	if s.held == 0 {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.used.Add(min(size-s.held, 0))
	s.held = min(size, s.held)
	if m.overdrawn == s {
		m.overdrawn = nil
	}
	m.grantLocked()
}

// grantLocked serves the waiters in order. A waiter that does not fit is served only if no other
// share has overdrawn the budget.
func (m *memoryBudget) grantLocked() {
	m.waiting = slices.DeleteFunc(m.waiting, func(w *memoryWaiter) bool {
		if m.used.Load()+w.more > m.limit && m.overdrawn != w.share {
			if m.overdrawn != nil {
				return false
			}
			m.overdrawn = w.share
		}
		m.used.Add(w.more)
		w.share.held += w.more
		close(w.granted)
		return true
	})
}
