package raidstorage

import (
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/internal/deadline"
	"github.com/zeoraid/raidstorage/internal/logcopy"
)

// writeBatch appends the batch to the backend's log. A transaction counts as written only once it
// is durable there.
func (f *follower) writeBatch(ctx context.Context, batch []*spooled) error {
	m := f.b.m
	m.mu.Lock()
	f.pace.Rate = f.b.bandwidth
	m.mu.Unlock()
	w := logcopy.NewWriter(f.session.storage, len(batch) > 1)
	defer func() {
		if w.Pending() > 0 {
			f.session = nil // the end of its log is unknown, so it must be compared again
		}
	}()
	end, written := f.last, 0
	for i, one := range batch {
		if err := f.write(ctx, w, one, end); err != nil {
			return err
		}
		durable := i + 1 - w.Pending()
		f.wrote(batch[written:durable])
		end, written = one.meta.TID, durable
	}
	finish := deadline.Policy{Timeout: m.tuned().Timeouts.Finish}
	if err := deadline.Do(ctx, finish, w.Wait); err != nil {
		return err
	}
	if err := deadline.Do(ctx, finish, w.Flush); err != nil {
		return err
	}
	f.wrote(batch[written:])
	return nil
}

// write appends one transaction after last, with a deadline that allows for its size and for the
// bandwidth limit.
func (f *follower) write(ctx context.Context, w *logcopy.Writer, one *spooled, last TID) error {
	t := f.b.m.tuned().Timeouts
	timeout := t.Vote + t.Finish + deadline.TransferTime(one.weight, slowest) + f.pace.Delay(one.weight)
	return deadline.Do(ctx, deadline.Policy{Timeout: timeout}, func(ctx context.Context) error {
		_, err := w.Append(ctx, &Transaction{Meta: one.meta, Records: one.records(ctx, &f.pace)}, last)
		return err
	})
}

// wrote records that these transactions are durable on the backend.
func (f *follower) wrote(durable []*spooled) {
	if len(durable) == 0 {
		return
	}
	b, transactions, weight := f.b, int64(len(durable)), int64(0)
	for _, one := range durable {
		weight += one.weight
	}
	f.last = durable[len(durable)-1].meta.TID
	b.commits.Add(transactions)
	b.m.mu.Lock()
	defer b.m.mu.Unlock()
	b.lastTID, b.reason = f.last, ""
	b.lag.transactions -= transactions
	b.lag.bytes -= weight
	b.caughtUpLocked()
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
	if source, err := r.source(); err == nil {
		size, complete := source.measure(ctx, r.last+1, m.view.Load().last)
		l = lag{known: complete, transactions: l.transactions + size.transactions, bytes: l.bytes + size.bytes}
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
