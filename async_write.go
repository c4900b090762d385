package raidstorage

import (
	"context"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
)

// minFollowerRate is the slowest transfer, in bytes per second, that a follower's write deadline
// allows for.
const minFollowerRate = 64 << 10

// A follower that is behind is flushed after this time or this many transactions, and not after each
// batch, which would wait for its disk and its network (rule N3).
const (
	followerFlushDelay        = 2 * time.Second
	followerFlushTransactions = 1 << 16
)

// delivery is the writing of one step of replication. A transaction counts as replicated only once it
// is durable on the follower.
type delivery struct {
	f       *follower
	writer  *guard.Writer
	end     TID       // the last transaction that was sent
	pending []sentTxn // those that are not known to be durable
	began   time.Time
	flushed time.Time
	err     error // the follower's first failure; an abandoned call may then still use writer
}

type sentTxn struct {
	tid    TID
	weight int64
	lost   []compare.BlobID
}

func (f *follower) newDelivery(to *session) *delivery {
	now := time.Now()
	return &delivery{f: f, writer: to.replica.NewWriter(), end: f.last, began: now, flushed: now}
}

// shouldContinue reports whether further batches should share the next flush.
func (d *delivery) shouldContinue(through TID) bool {
	return d.err == nil && d.end < through && len(d.pending) > 0 && time.Since(d.began) < followerFlushDelay
}

// writeBatch appends the batch to the follower's log, and reports whether that has succeeded.
func (d *delivery) writeBatch(ctx context.Context, batch []*spooled) bool {
	d.f.pace.Rate = d.f.b.snapshot().bandwidth
	for _, one := range batch {
		if d.err = d.write(ctx, one); d.err != nil {
			return false
		}
		d.end, d.pending = one.meta.TID, append(d.pending, sentTxn{one.meta.TID, one.weight, one.lost})
		d.recordDurable()
	}
	if time.Since(d.flushed) >= followerFlushDelay || len(d.pending) >= followerFlushTransactions {
		d.flush(ctx)
	}
	return d.err == nil
}

// write appends one transaction, with a deadline that allows for its size and for the bandwidth limit.
func (d *delivery) write(ctx context.Context, one *spooled) error {
	f := d.f
	t := f.b.m.tunables().Timeouts
	timeout := t.Vote + t.Finish + deadline.TransferTime(one.weight, minFollowerRate) + f.pace.Delay(one.weight)
	pace := f.pace // a copy, because the call may be abandoned
	err := d.writer.Append(ctx, timeout, func(ctx context.Context) *Transaction {
		return &Transaction{Meta: one.meta, Records: one.records(ctx, &pace)}
	}, d.end)
	if err == nil {
		f.pace = pace
	}
	return err
}

// flush makes the pending transactions durable.
func (d *delivery) flush(ctx context.Context) {
	if d.err != nil || len(d.pending) == 0 {
		return
	}
	if d.err = d.writer.Flush(ctx, d.f.b.m.tunables().Timeouts.Finish); d.err == nil {
		d.flushed = time.Now()
		d.recordDurable()
	}
}

// recordDurable advances the follower past the transactions that have become durable.
func (d *delivery) recordDurable() {
	n := len(d.pending) - d.writer.Pending()
	if n == 0 {
		return
	}
	var weight int64
	durable := d.pending[:n]
	for _, one := range durable {
		weight += one.weight
	}
	d.f.last, d.pending = d.pending[n-1].tid, d.pending[n:]
	d.f.b.replicated(d.f.last, int64(n), weight)
	for _, one := range durable {
		for _, id := range one.lost { // an earlier check has skipped the follower, which lacked the record
			d.f.b.m.verifier.SuspectBlob(id)
		}
	}
}

// finish flushes the follower, and returns its first failure.
func (d *delivery) finish(ctx context.Context) error {
	if d.flush(ctx); d.err == nil {
		return nil
	}
	if ctx.Err() != nil || isTimeout(d.err) || d.writer.Pending() > 0 {
		d.f.session = nil // the end of its log is unknown, so it must be compared again
	}
	if d.writer.Streams() { // only the end of the session stops what is in flight
		d.f.b.close()
	}
	return d.err
}
