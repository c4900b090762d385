package zeoserver

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
)

// memoryBudget is what all connections together hold: large messages that have arrived in part,
// what transactions stage, and what waits to be sent. Small amounts of each connection are
// not counted. Who can do without memory asks with try, and uses a file; who cannot either
// waits, as the readers of large messages do, or takes it: then the others do with less. One
// reader at a time may exceed the limit, so that a message of any size gets through, and
// readers that have each got a part of what they need do not wait for each other.
type memoryBudget struct {
	limit int64
	used  atomic.Int64 // changed under mu

	mu        sync.Mutex // guards the fields below
	overdrawn *memoryShare
	waiting   []*memoryWaiter
}

// memoryShare is what one reader has. It is used by one goroutine at a time.
type memoryShare struct{ held int64 }

type memoryWaiter struct {
	share   *memoryShare
	more    int64
	granted chan struct{}
}

// unaccountedBytes is what a connection may hold of each kind that is not counted, and
// memoryStep how much is taken at a time.
const (
	unaccountedBytes = 64 << 10
	memoryStep       = 256 << 10
)

// exhausted tells that there is no memory left.
func (m *memoryBudget) exhausted() bool { return m.used.Load() >= m.limit }

// charge takes or, if n is negative, gives back.
func (m *memoryBudget) charge(n int64) {
	if n == 0 {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.used.Add(n)
	m.grantLocked()
}

// tryCharge takes n, if there is so much.
func (m *memoryBudget) tryCharge(n int64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.used.Load()+n > m.limit {
		return false
	}
	m.used.Add(n)
	return true
}

// grow waits until s may hold size. An error is why ctx ended.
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

// add notes that s holds n more.
func (m *memoryBudget) add(s *memoryShare, n int64) {
	m.charge(n)
	s.held += n
}

// shrink gives back what s has above size.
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

// grantLocked gives those who wait what they need: who exceeds the limit, and in turn.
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
