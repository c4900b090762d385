package raidstorage

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/deadline"
	"github.com/zeoraid/raidstorage/internal/logcopy"
)

// writeBatch appends the batch to the backend's log. A transaction counts as written only once it
// is durable there.
func (f *follower) writeBatch(ctx context.Context, batch []*spooled) error {
	m := f.b.m
	f.pace.Rate = f.b.snapshot().bandwidth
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
	b.replicated(f.last, transactions, weight)
}

// lag is how far a backend that follows is behind, counted from what was committed since
// it was known: it lacks transactions + Mirror.committed of them. Mirror.mu guards it.
type lag struct {
	known               bool
	transactions, bytes int64
}

// weigh counts the bytes of a commit, if somebody follows.
func (m *Mirror) weigh(t *mirrorTxn) {
	if m.hasAsync() {
		m.weighed.Add(t.weight())
	}
}

// countLag finds out how far b is behind, as far as that is quick.
func (f *follower) countLag(ctx context.Context, r *recovery) lag {
	m := f.b.m
	l := lag{transactions: -m.committed.Load(), bytes: -m.weighed.Load()}
	if source, err := r.source(); err == nil {
		size, complete := source.measure(ctx, r.last+1, m.view.Load().last)
		l = lag{known: complete, transactions: l.transactions + size.transactions, bytes: l.bytes + size.bytes}
	}
	return l
}

// backlog returns how many transactions, and about how many bytes, an asynchronous backend lacks.
// Both are -1 while that is unknown.
func (s snapshot) backlog() (transactions, bytes int64) {
	switch {
	case s.lastTID >= s.view.last:
		return 0, 0
	case !s.lag.known:
		return -1, -1
	}
	m := s.backend.m
	return max(1, s.lag.transactions+m.committed.Load()), max(0, s.lag.bytes+m.weighed.Load())
}
