package commitqueue

import (
	"context"

	"github.com/zeoraid/raidstorage/storage"
)

// Lock acquires the commit lock. Waiters are served in FIFO order.
func (q *Queue) Lock(ctx context.Context) error {
	if err := ctx.Err(); err != nil { // otherwise select could still choose the lock
		return err
	}
	select {
	case q.commit <- struct{}{}:
		return nil
	default: // ctx.Done may allocate, so avoid it on the fast path
	}
	select {
	case q.commit <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-q.cfg.Closing:
		return storage.ErrClosed
	}
}

// LockPublished acquires the commit lock and waits until all queued transactions are published. Deferred
// transactions are published at once, so a recovery does not wait for an fsync here.
func (q *Queue) LockPublished(ctx context.Context) error {
	return q.lockAndAwait(ctx, func(last *Txn) bool { return !last.published })
}

// LockDrained acquires the commit lock and waits until the queue is empty. The file then ends with
// the last committed transaction, and the caller is its only writer.
func (q *Queue) LockDrained(ctx context.Context) error {
	return q.lockAndAwait(ctx, func(*Txn) bool { return true })
}

func (q *Queue) lockAndAwait(ctx context.Context, needed func(last *Txn) bool) error {
	if err := q.Lock(ctx); err != nil {
		return err
	}
	if txns := q.Queued(); len(txns) > 0 && needed(txns[len(txns)-1]) {
		_ = q.Await(ctx, txns[len(txns)-1]) // a failure belongs to other transactions; the caller finds it in Err
	}
	err := ctx.Err()
	if err != nil {
		q.Unlock()
	}
	return err
}

// Unlock releases the commit lock.
func (q *Queue) Unlock() {
	q.mu.Lock()
	q.voted = false
	q.mu.Unlock()
	<-q.commit
}

// AwaitPredecessors waits until the transactions before the voted one, if there is one, are published or
// have failed (rule G5).
func (q *Queue) AwaitPredecessors(ctx context.Context) error {
	var last *Txn
	q.mu.Lock()
	if q.voted && q.published != q.tail.Position {
		last = q.txns[len(q.txns)-1]
	}
	q.mu.Unlock()
	if last != nil && last.Wait(ctx) != nil {
		return ctx.Err()
	}
	return nil
}
