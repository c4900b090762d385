package zeoserver

import (
	"context"
	"sync/atomic"
)

// laneLength is how many calls wait in a lane before the reader waits.
const laneLength = 256

// lane runs calls one after the other, in the order in which they came, in a
// goroutine that starts with the first one and ends with the connection.
type lane struct {
	c       *conn
	started bool // the reader's own
	jobs    chan job
}

type job struct {
	method string
	run    func()
}

func (l *lane) init(c *conn) { l.c = c }

// add queues a call; it is for the reader.
func (l *lane) add(method string, run func()) error {
	if !l.started {
		l.started = true
		l.jobs = make(chan job, laneLength)
		l.c.group.Go(func() { l.c.runJobs(l.jobs) })
	}
	select {
	case l.jobs <- job{method, run}:
		return nil
	case <-l.c.ctx.Done():
		return context.Cause(l.c.ctx)
	}
}

// runJobs runs jobs until the connection ends.
func (c *conn) runJobs(jobs <-chan job) {
	for {
		select {
		case j := <-jobs:
			c.runJob(j)
		case <-c.ctx.Done():
			return
		}
	}
}

func (c *conn) runJob(j job) {
	defer c.recoverPanic(j.method)
	j.run()
}

// finisher runs each call at once, as spawn does. One of its goroutines stays for later calls, since a
// new one has to grow its stack first, which is a twentieth of the work for a commit.
type finisher struct {
	c        *conn
	resident atomic.Bool
	jobs     chan job // taken by the one that stays, while it is free
}

func (f *finisher) init(c *conn) { f.c, f.jobs = c, make(chan job) }

func (f *finisher) add(method string, run func()) {
	select {
	case f.jobs <- job{method, run}:
	default:
		f.c.group.Go(func() {
			f.c.runJob(job{method, run})
			run = nil // the closure would keep its transaction for as long as the goroutine stays
			if !f.resident.Swap(true) {
				f.c.runJobs(f.jobs)
			}
		})
	}
}
