package guard

import (
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/silence"
	"github.com/zeoraid/raidstorage/internal/call/limits"
)

// workers are the two goroutines of a replica that run the calls of rounds.
type workers struct {
	calls    chan job       // queue of the call worker, which runs calls in order
	waits    chan job       // queue of the wait worker, which waits for started finishes
	progress *silence.Queue // of the call worker
	quit     chan struct{}
	stalled  atomic.Pointer[time.Time] // since when a full queue has made no progress, or nil
	idle     chan struct{}             // closed when the call worker has exited
	waited   chan struct{}             // closed when the wait worker has exited
}

// callBuffer is the capacity of the call queue. Commits are serial, but canceled calls pile up while a disk
// stalls, and a call that does not fit is never made.
const callBuffer = 1024

// waitBuffer is the capacity of the wait queue: the finishes in flight, and as many abandoned ones.
const waitBuffer = 2 * limits.PipelineDepth

// job is one worker's part of a round.
type job struct {
	task  Task
	index int
	call  *silence.Tracker
}

// Task is work for the members of a round.
type Task interface {
	// Execute runs on the worker of member i.
	Execute(i int, d Direct)
	// Fail is called if Execute has panicked.
	Fail(i int, err error)
}

func (r *Replica) startWorkers() {
	w := &r.workers
	w.calls, w.waits, w.progress = make(chan job, callBuffer), make(chan job, waitBuffer), silence.NewQueue()
	w.quit, w.idle, w.waited = make(chan struct{}), make(chan struct{}), make(chan struct{})
	if !r.owner.Start(func() { r.work(w.calls, w.idle) }) { // the mirror has closed, and this replica will too
		close(w.idle)
	}
	if !r.owner.Start(func() { r.work(w.waits, w.waited) }) {
		close(w.waited)
	}
}

// stop waits until the workers have run their remaining jobs.
func (w *workers) stop() {
	close(w.quit)
	<-w.idle
	<-w.waited
}

// HasBacklog reports whether calls of rounds are waiting for an earlier one.
func (r *Replica) HasBacklog() bool { return len(r.workers.calls) > 0 }

// work runs the jobs in queue until the replica is closed.
func (r *Replica) work(queue chan job, ended chan struct{}) {
	defer close(ended)
	for {
		select {
		case j := <-queue:
			if r.workers.stalled.Load() != nil {
				r.workers.stalled.Store(nil)
			}
			r.execute(j)
		case <-r.workers.quit:
			r.drain(queue)
			return
		}
	}
}

// execute runs one job. A panic fails the call, as in protect.
func (r *Replica) execute(j job) {
	defer func() {
		if p := recover(); p != nil {
			j.task.Fail(j.index, r.owner.Panicked(p))
		}
	}()
	j.call.Begin()
	j.task.Execute(j.index, Direct{r.raw})
}

// drain runs the jobs that are still queued when the storage has been closed.
func (r *Replica) drain(queue chan job) {
	for {
		select {
		case j := <-queue:
			r.execute(j)
		default:
			return
		}
	}
}
