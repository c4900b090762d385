package txlink

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Transactions that conflict on an object retry one at a time, oldest first. Otherwise the one that
// has just committed would usually win again.
//
// The queues only order the attempts; votes still decide. A callback may block, or wait for a
// transaction that is queued behind it, so the head of a queue has a lease and every wait has a limit.
const (
	minLease = 50 * time.Millisecond // extended by twice the duration of the previous attempt
	maxLease = time.Second
	maxWait  = 5 * time.Second
	// maxTimeouts is the number of expired leases and waits after which a transaction no longer queues.
	maxTimeouts = 3
)

type queues struct {
	mu      sync.Mutex
	byOID   map[uint64][]*place // the head, and then the waiters in the order of their tickets
	count   atomic.Int32        // len(byOID)
	tickets atomic.Uint64
}

// place is one stay of a ticket in a queue.
type place struct {
	oid    uint64
	number uint64
	head   chan struct{} // closed when it becomes the head
}

func (q *queues) join(oid, number uint64) *place {
	p := &place{oid: oid, number: number, head: make(chan struct{})}
	q.mu.Lock()
	defer q.mu.Unlock()
	if queue := q.byOID[oid]; len(queue) > 0 {
		i, _ := slices.BinarySearchFunc(queue[1:], number, func(p *place, n uint64) int { return cmp.Compare(p.number, n) })
		q.byOID[oid] = slices.Insert(queue, i+1, p)
		return p
	}
	if q.byOID == nil {
		q.byOID = make(map[uint64][]*place)
	}
	q.byOID[oid] = []*place{p}
	q.count.Add(1)
	close(p.head)
	return p
}

// leave removes p from its queue, and reports whether it was still there.
func (q *queues) leave(p *place) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	queue := q.byOID[p.oid]
	i := slices.Index(queue, p)
	switch {
	case i < 0:
		return false
	case len(queue) == 1:
		delete(q.byOID, p.oid)
		q.count.Add(-1)
		return true
	case i == 0:
		close(queue[1].head)
	}
	q.byOID[p.oid] = slices.Delete(queue, i, i+1)
	return true
}

// Ticket orders the attempts of one transaction among those of others. It is not safe for concurrent
// use. The zero Ticket never waits.
type Ticket struct {
	queues   *queues
	number   uint64 // 0 until the first Wait
	timeouts int
	held     *place // nil unless Wait has made it the head of a queue
	lease    *time.Timer
}

// NewTicket returns a ticket for the queues of l, which may be nil.
func NewTicket(l *Link) Ticket {
	if l == nil {
		return Ticket{}
	}
	return Ticket{queues: &l.queues}
}

// Overtakes returns one of the objects that the transaction changes for which others are queued. It
// returns false if there is none, or if the transaction has already waited.
func (t *Ticket) Overtakes(changed iter.Seq[uint64]) (oid uint64, ok bool) {
	q := t.queues
	if q == nil || t.number != 0 || q.count.Load() == 0 {
		return 0, false
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	for oid := range changed {
		if q.byOID[oid] != nil {
			return oid, true
		}
	}
	return 0, false
}

// Wait queues for oid, after an attempt that lasted for took. It returns when the next attempt may
// start, or the error of ctx. The caller calls Release after that attempt.
func (t *Ticket) Wait(ctx context.Context, oid uint64, took time.Duration) error {
	q := t.queues
	if q == nil || t.timeouts >= maxTimeouts {
		return nil
	}
	if t.number == 0 {
		t.number = q.tickets.Add(1)
	}
	p := q.join(oid, t.number)
	limit := time.NewTimer(maxWait)
	defer limit.Stop()
	select {
	case <-p.head:
		t.held, t.lease = p, time.AfterFunc(min(minLease+2*took, maxLease), func() { q.leave(p) })
		return nil
	case <-limit.C:
		t.timeouts++
	case <-ctx.Done():
	}
	q.leave(p)
	return ctx.Err()
}

// Voting stops the lease, because an attempt that started during the commit could only conflict.
func (t *Ticket) Voting() {
	if t.held != nil {
		t.lease.Stop()
	}
}

// Release lets the next transaction in the queue start. It may be called at any time.
func (t *Ticket) Release() {
	if t.held == nil {
		return
	}
	t.lease.Stop()
	if !t.queues.leave(t.held) {
		t.timeouts++
	}
	t.held = nil
}
