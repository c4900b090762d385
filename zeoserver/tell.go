package zeoserver

import (
	"sync"
	"time"
)

// When clients are told of what others commit.
//
// A publication is appended to the outboxes of all connections at once, see order.go, so
// that whatever a client asks is answered after it. But to write to hundreds of clients
// takes longer than a commit. So one goroutine does it for all, in rounds. The first
// publication after a while leaves at once. From then on there are pauses within each round,
// so that commits go on beside it, and a client gets together what has come since its last
// turn. A round in which nothing has come is the last one. An answer takes with it what waits
// for its client.

const (
	// flushInterval is the pause before some clients are told. To be told of something costs server and
	// client a quarter of that time together, on a slow machine.
	flushInterval = time.Millisecond
	// clientsPerFlush is how many there are for each pause, if it has not to be more.
	clientsPerFlush = 20
	// maxFlushesPerRound is how many pauses a round has at most, and so bounds how much later
	// clients hear of a commit.
	maxFlushesPerRound = 10
)

// flusher writes to the connections of an order; its mu guards the fields.
type flusher struct {
	dirty   bool           // was appended since the last round began
	running bool           // the goroutine
	group   sync.WaitGroup // of the goroutine
}

// scheduleFlushLocked has the connections told of what was appended to their outboxes.
func (o *publisher) scheduleFlushLocked() {
	o.flusher.dirty = true
	if !o.flusher.running {
		o.flusher.running = true
		o.flusher.group.Go(o.flushRounds)
	}
}

func (o *publisher) flushRounds() {
	conns := o.nextRound(nil)
	for _, c := range conns {
		c.flushDirect()
	}
	for len(conns) > 0 {
		pauses := min(max(len(conns)/clientsPerFlush, 1), maxFlushesPerRound)
		perFlush := (len(conns) + pauses - 1) / pauses
		for i, c := range conns {
			if i%perFlush == 0 {
				<-time.After(flushInterval)
			}
			c.flushDirect()
		}
		clear(conns)
		conns = o.nextRound(conns[:0])
	}
}

// nextRound appends the connections of the next round to conns; none if there is no news. They
// have the same order each time, so that none waits for longer than a round.
func (o *publisher) nextRound(conns []*conn) []*conn {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.flusher.dirty {
		conns = append(conns, o.conns...)
	}
	o.flusher.dirty, o.flusher.running = false, len(conns) > 0
	return conns
}
