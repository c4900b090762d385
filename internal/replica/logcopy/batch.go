package logcopy

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/storage"
)

// BatchTxn is a shortcut of transactions that cost less if several commit together.
type BatchTxn interface {
	// Batchable reports whether the transaction, as it is staged now, may be passed to CommitBatch.
	Batchable() bool
	// CommitBatch votes and finishes txns, of which this one is the first. When all have voted, it passes
	// the first vote to voted, under the commit lock, and finishes none if that fails. After an error,
	// the storage holds a prefix of txns, and the caller aborts them.
	CommitBatch(ctx context.Context, txns []storage.Txn, voted func(storage.Vote) error) error
}

// A batch is due when it reaches one of these limits. The delay keeps a slow source from holding up
// the commits that wait for the progress of a resync (rule V5).
const (
	batchTransactions = 64
	batchBytes        = 256 << 10
	batchDelay        = 10 * time.Millisecond
	// batchGrowth is the factor by which a batch may exceed them while the previous one commits.
	batchGrowth = 4
)

// batcher commits one batch in a goroutine of its own while a Writer stages the next.
type batcher struct {
	ctx      context.Context
	cancel   context.CancelFunc
	progress atomic.Pointer[deadline.Progress] // of the call that has waited last
	due      chan struct{}                     // ends the delay; it has capacity 1

	mu      sync.Mutex // guards the fields below
	changed sync.Cond  // signaled when the queue is taken, and when running ends
	queue   []queued
	bytes   int64 // the weight of queue
	isDue   bool  // due has been signaled for queue
	running bool
	err     error // permanent
}

type queued struct {
	*Staged
	last    storage.TID // its predecessor
	applied func(weight int64)
}

func newBatcher() *batcher {
	b := &batcher{due: make(chan struct{}, 1)}
	b.changed.L = &b.mu
	b.ctx, b.cancel = context.WithCancel(deadline.Observe(context.Background(), func() { b.progress.Load().Report(0) }))
	return b
}

// add queues the successor of the previous transaction. It returns the error of any batch so far.
func (b *batcher) add(ctx context.Context, txn queued, serial bool) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.queue, b.bytes = append(b.queue, txn), b.bytes+txn.Weight()
	if !b.running {
		b.running = true
		go b.run() // drain waits for it
	}
	switch size := max(int64(len(b.queue))/batchTransactions, b.bytes/batchBytes); {
	case size > 0 && serial:
		b.waitLocked(ctx, func() bool { return !b.running })
	case size >= batchGrowth:
		b.waitLocked(ctx, func() bool { return len(b.queue) == 0 })
	case size > 0:
		b.endDelayLocked()
	}
	return b.err
}

// drain waits until every transaction has finished or is aborted. b may be nil.
func (b *batcher) drain(ctx context.Context) error {
	if b == nil {
		return nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.running {
		b.waitLocked(ctx, func() bool { return !b.running })
	}
	return b.err
}

// waitLocked has the queue committed without delay, and waits for done. The end of ctx cancels the
// commits. Like a vote, the wait still lasts as long as a write to the disk does.
func (b *batcher) waitLocked(ctx context.Context, done func() bool) {
	b.progress.Store(deadline.ProgressOf(ctx))
	defer context.AfterFunc(ctx, b.cancel)()
	b.endDelayLocked()
	for !done() {
		b.changed.Wait()
	}
}

func (b *batcher) endDelayLocked() {
	if !b.isDue && len(b.queue) > 0 {
		b.isDue = true
		b.due <- struct{}{}
	}
}

// run commits batches until the queue is empty.
func (b *batcher) run() {
	for more := true; more; {
		select {
		case <-b.due:
		case <-time.After(batchDelay):
		}
		b.mu.Lock()
		b.isDue = false
		if len(b.due) > 0 { // the delay ended first
			<-b.due
		}
		batch, err := b.queue, b.err
		b.queue, b.bytes = make([]queued, 0, len(batch)), 0
		b.changed.Signal()
		b.mu.Unlock()
		if err == nil {
			err = b.commit(batch)
		}
		for _, txn := range batch {
			if err == nil {
				txn.applied(txn.Weight())
			} else {
				_ = txn.Abort(b.ctx) // the first error counts
			}
		}
		b.mu.Lock()
		more = len(b.queue) > 0
		b.err, b.running = err, more
		b.changed.Signal()
		b.mu.Unlock()
	}
}

func (b *batcher) commit(batch []queued) error {
	defer deadline.Report(b.ctx)
	first, txns := batch[0], make([]storage.Txn, len(batch))
	for i := range batch {
		txns[i] = batch[i].txn
	}
	follows := func(vote storage.Vote) error { return checkLast(vote, first.last) }
	return copyError(first.TID, first.txn.(BatchTxn).CommitBatch(b.ctx, txns, follows))
}

// canBatch reports whether s may join the batch that is being collected. The first transaction never does,
// so a target that refuses the copy does that at once.
func (w *Writer) canBatch(s *Staged, last storage.TID) bool {
	txn, ok := s.txn.(BatchTxn)
	follows := last != 0 && last == w.last && s.TID > last
	return w.batcher != nil && ok && follows && s.Weight() < batchBytes && txn.Batchable()
}
