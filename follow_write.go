package raidstorage

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/pausetimer"
)

// writeBatch appends the batch to b's log.
func (f *follower) writeBatch(ctx context.Context, batch []*spooled) error {
	m := f.b.m
	flusher, err := Can[Flusher](f.session.storage)
	deferred := err == nil && len(batch) > 1
	m.mu.Lock()
	f.pace.rate = f.b.bandwidth
	m.mu.Unlock()
	if !deferred {
		return f.writeEach(ctx, batch)
	}
	last, weight := f.last, int64(0)
	for _, one := range batch {
		one.meta.Deferred = true
		if wait, err := f.write(ctx, one, f.last); err != nil {
			return err
		} else if err := f.confirmed(ctx, wait); err != nil {
			return err
		}
		f.last = one.meta.TID
		weight += one.weight
	}
	flush, cancel := pausetimer.WithTimeout(ctx, m.tuned().Timeouts.Finish)
	defer cancel()
	if err := flusher.Flush(flush); err != nil {
		f.last = last
		return fmt.Errorf("flush: %w", err)
	}
	f.wrote(f.last, int64(len(batch)), weight)
	return nil
}

// writeEach appends transactions that are durable one by one. One whose finish was sent
// counts when the backend has said that it is there; the next one's vote, behind it, has
// it wait no longer.
func (f *follower) writeEach(ctx context.Context, batch []*spooled) error {
	var sent *spooled
	var wait func(context.Context) error
	confirm := func() error {
		if err := f.confirmed(ctx, wait); err != nil {
			return err
		}
		f.last = sent.meta.TID
		f.wrote(f.last, 1, sent.weight)
		sent = nil
		return nil
	}
	end := f.last
	for _, one := range batch {
		next, err := f.write(ctx, one, end)
		if err == nil && sent != nil {
			err = confirm()
		}
		if err != nil {
			if sent != nil {
				f.session = nil // it may be there, or not: to be compared anew
			}
			return err
		}
		sent, wait, end = one, next, one.meta.TID
		if wait == nil {
			if err := confirm(); err != nil {
				return err
			}
		}
	}
	if sent == nil {
		return nil
	}
	err := confirm()
	if err != nil {
		f.session = nil
	}
	return err
}

// confirmed waits until a transaction has finished whose finish was sent.
func (f *follower) confirmed(ctx context.Context, wait func(context.Context) error) error {
	if wait == nil {
		return nil
	}
	ctx, cancel := pausetimer.WithTimeout(ctx, f.b.m.tuned().Timeouts.Finish)
	defer cancel()
	return wait(ctx)
}

// write appends one transaction behind last, within a deadline that its size and the
// bandwidth allow for. wait, if it is not nil, waits for its end.
func (f *follower) write(ctx context.Context, one *spooled, last TID) (wait func(context.Context) error, err error) {
	t := f.b.m.tuned().Timeouts
	patience := t.Vote + t.Finish + seconds(one.weight, slowest)
	if f.pace.rate > 0 {
		patience += max(0, time.Until(f.pace.due)) + seconds(one.weight, f.pace.rate)
	}
	ctx, cancel := pausetimer.WithTimeout(ctx, patience)
	defer cancel()
	txn := Transaction{Meta: one.meta, Records: one.records(ctx, &f.pace)}
	return sendTransaction(ctx, f.session.storage, &txn, last)
}

// wrote notes what b holds now.
func (f *follower) wrote(last TID, transactions, weight int64) {
	b := f.b
	b.commits.Add(transactions)
	b.m.mu.Lock()
	defer b.m.mu.Unlock()
	b.lastTID, b.reason = last, ""
	b.lag.transactions -= transactions
	b.lag.bytes -= weight
	b.caughtUpLocked()
}

// seconds is the time that bytes take at a rate in bytes a second.
func seconds(bytes, rate int64) time.Duration {
	return time.Duration(float64(bytes) / float64(rate) * float64(time.Second))
}

// lag is how far a backend that follows is behind, counted from what was committed since
// it was known: it lacks transactions + Mirror.committed of them. Mirror.mu guards it.
type lag struct {
	known               bool
	transactions, bytes int64
}

// weigh counts the bytes of a commit, if somebody follows.
func (m *Mirror) weigh(t *mirrorTxn) {
	if slices.ContainsFunc(m.backends, func(b *backend) bool { return b.role.Actual == RoleAsync }) {
		m.weighed.Add(t.weight())
	}
}

// wakeFollowersLocked tells those that follow that there may be more. One that failed
// waits for its next attempt: each commit would be one. The caller holds mu.
func (m *Mirror) wakeFollowersLocked() {
	for _, b := range m.backends {
		if b.role.Actual == RoleAsync && b.state == StateFollowing {
			b.wake()
		}
	}
}

// countLag finds out how far b is behind, as far as that is quick.
func (f *follower) countLag(ctx context.Context, r *recovery) {
	m := f.b.m
	l := lag{transactions: -m.committed.Load(), bytes: -m.weighed.Load()}
	source, err := r.source()
	ctx, cancel := context.WithTimeout(ctx, countFor)
	defer cancel()
	if err == nil {
		l.known = true
		for txn, err := range source.timely.Iterate(ctx, r.last+1, m.view.Load().last) {
			if err != nil || ctx.Err() != nil {
				l.known = false
				break
			}
			l.transactions++
			l.bytes += txn.Size
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	f.b.lag = l
}

// caughtUpLocked notes that b has everything, if it has. The caller holds mu.
func (b *backend) caughtUpLocked() {
	if b.lastTID >= b.m.view.Load().last {
		b.lag = lag{known: true, transactions: -b.m.committed.Load(), bytes: -b.m.weighed.Load()}
	}
}

// lagLocked returns how many transactions, and about how many bytes, b lacks; -1 while
// that is not known.
func (b *backend) lagLocked(last TID) (transactions, bytes int64) {
	switch {
	case b.lastTID >= last:
		return 0, 0
	case !b.lag.known:
		return -1, -1
	}
	return max(1, b.lag.transactions+b.m.committed.Load()), max(0, b.lag.bytes+b.m.weighed.Load())
}
