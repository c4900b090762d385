package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/deadline"
	"github.com/zeoraid/raidstorage/internal/logcopy"
	"github.com/zeoraid/raidstorage/internal/verify"
)

// A chunk is how much of the log is read from one source before another one's turn. A
// source that is alone is read on, so that it need not find where each chunk begins.
const (
	chunkTransactions = 256
	chunkBytes        = 8 << 20
)

// copyThrough copies the transactions after r.last up to through, and tells how
// many they were. A source that fails is dropped and another one takes over. When it
// returns without an error, what it copied is durable: the record must not name a target
// that could lose it (V4). Meanwhile a Flusher syncs in its own time.
func (r *recovery) copyThrough(ctx context.Context, through TID, each time.Duration) (n int, err error) {
	if err := r.putBackBlobs(ctx); err != nil {
		return n, err
	}
	if r.writer == nil {
		r.writer = logcopy.NewWriter(r.target.storage, true)
	}
	lost := new(verify.BlobList)
	defer func() {
		r.m.ledger.addLost(lost)
		r.b.raiseLastTID(r.last) // see knownLast
	}()
	for r.last < through {
		source, err := r.source()
		if err != nil {
			return n, err
		}
		before := n
		err = r.copyChunk(ctx, source, through, each, &n, lost)
		switch failed, ok := errors.AsType[*iterationError](err); {
		case ok && ctx.Err() == nil:
			v := r.m.view.Load()
			if err := r.m.iterationFailed(ctx, &v, failed); err != nil {
				return n, err
			}
			r.sources.fails(source)
		case err != nil:
			return n, err
		case n == before:
			return n, fmt.Errorf("the log of %s ends before %v", source.b.cfg.Name, through)
		}
	}
	if err := deadline.Do(ctx, copyPolicy(each), r.writer.Wait); err != nil {
		return n, err
	}
	return n, deadline.Do(ctx, deadline.Policy{Timeout: each}, r.writer.Flush)
}

// copyPolicy returns the policy for copying one transaction, whose size is not known in advance.
func copyPolicy(timeout time.Duration) deadline.Policy {
	return deadline.Policy{Timeout: timeout, SinceProgress: true, Hint: "vote-timeout, without progress"}
}

// announce is announceHeld for who does not hold the commit slot.
func (r *recovery) announce(ctx context.Context, through TID) error {
	if last, blobs := r.unannounced(through); !last && !blobs && !r.refills() {
		return nil
	}
	if err := r.m.canChange(ctx); err != nil {
		return err
	}
	if err := r.m.pipeline.hold(ctx); err != nil {
		return err
	}
	defer r.m.pipeline.unlock()
	return r.announceHeld(ctx, through)
}

// announceHeld notes in the record, before it happens, that the target gets the log up to through,
// and blobs where it has them now. If the copying breaks off, and the others are packed, that is not taken
// for what others wrote (V11), nor that place for the one with all its blobs (S12).
func (r *recovery) announceHeld(ctx context.Context, through TID) error {
	last, blobs := r.unannounced(through)
	if !last && !blobs && !r.refills() {
		return nil
	}
	name := r.b.cfg.Name
	next := r.m.ledger.current().next(r.m.now(), "copying missing data to "+name)
	if r.refills() {
		delete(next.Reached, name)
	}
	if last {
		next.Left[name] = through
	}
	if blobs {
		next.setBlobPlace(name, partly)
	}
	return r.m.ledger.set(context.WithoutCancel(ctx), next)
}

// canChange tells whether the register can be written. After a change of the record that fails no commit is possible before
// it answers, and where front-ends take turns they can do without it for long. An oid that nobody gets tells.
func (m *Mirror) canChange(ctx context.Context) error {
	if _, err := m.reserve(ctx, Marks{}, Marks{OID: 1}); err != nil {
		return fmt.Errorf("membership store: %w", err)
	}
	return nil
}

// unannounced tells what of that the record does not say yet.
func (r *recovery) unannounced(through TID) (last, blobs bool) {
	record, name := r.record(), r.b.cfg.Name
	left, known := record.Left[name]
	place := record.BlobPlaces[name]
	return known && max(left, r.last) < through, place != "" && place != partly && r.b.lacksBlobs(record)
}

// refills reports whether the record says that the target has held more than it does. That
// must be erased before copying, or an interrupted recovery would look like a restored backup.
func (r *recovery) refills() bool { return r.last < r.record().Reached[r.b.cfg.Name] }

// knownLast returns up to which transaction b may have got the log of the mirror; MaxTID where
// that is not known.
func (b *backend) knownLast() TID {
	snap := b.snapshot()
	left, ok := snap.record.Left[snap.name]
	if !ok || slices.Contains(snap.record.New, snap.name) {
		return MaxTID
	}
	return max(left, snap.lastTID)
}

// copyChunk copies up to a chunk from one source.
func (r *recovery) copyChunk(ctx context.Context, source *session, through TID, each time.Duration, n *int, lost *verify.BlobList) error {
	var bytes int64
	reading := begin()
	for txn, err := range source.timely.Iterate(ctx, r.last+1, through) {
		if err != nil {
			return &iterationError{source, err}
		}
		reading.got()
		if err := r.copyOne(ctx, source, txn, each, &bytes, lost); err != nil {
			return err
		}
		*n++
		if *n%chunkTransactions != 0 && bytes <= chunkBytes {
			continue
		}
		if err := r.stillNeeded(); err != nil {
			return err
		}
		if !reading.goesOn() && r.sources.takeTurns(r.m.view.Load()) {
			break
		}
		bytes = 0
	}
	return nil
}

// copyOne copies txn with a deadline of its own: a target that hangs ends the recovery. Its
// finish may be waited for by the next one, whose vote comes behind it.
func (r *recovery) copyOne(ctx context.Context, source *session, txn *Transaction, each time.Duration, bytes *int64, lost *verify.BlobList) error {
	var size int64
	var sourceErr error
	counted := *txn
	counted.Records = func(yield func(Record, error) bool) {
		for rec, err := range txn.Records {
			if err != nil {
				sourceErr = &iterationError{source, err}
			}
			size += int64(len(rec.Data))
			if !yield(source.anyBlob(rec, func() { lost.Append(compare.BlobID{OID: rec.OID, TID: rec.TID}) }), err) {
				return
			}
		}
	}
	weight, err := deadline.Call(ctx, copyPolicy(each), func(ctx context.Context) (int64, error) {
		return r.writer.Append(ctx, &counted, r.last)
	})
	if err != nil {
		return cmp.Or(sourceErr, err) // a source that hangs also uses up the target's deadline
	}
	r.last = txn.TID
	if txn.Size > 0 {
		size = txn.Size
	}
	*bytes += size
	r.m.throttle.copied(r.b.cfg.Name, weight)
	r.progress(false, func(p *RecoveryProgress) {
		p.TID = txn.TID
		p.Transactions++
		p.Bytes += size
		if p.TransactionsToDo > 0 {
			p.TransactionsToDo--
			if p.BytesToDo > 0 { // else it is not known
				p.BytesToDo = max(p.BytesToDo-size, 0)
			}
		}
	})
	return nil
}
