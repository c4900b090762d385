package storage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
)

// Follow waits for the storage's [loadhint.Signal], and polls one that has none. A [Notifier] is no substitute, because it
// does not report the commits of its own transactions.
const (
	minFollowDelay = time.Millisecond
	maxFollowDelay = 100 * time.Millisecond
	// maxQuietTime is how long a feed relies on a signal, because a server may have hung.
	maxQuietTime = 5 * time.Second
)

// Follow is a change feed. It yields every transaction of s that is later than after, once and in
// commit order, and then waits for more. The values are valid as long as those of [Storage.Iterate].
//
// after is the tid of a transaction, that tid minus 1, or 0 to start at the beginning of the log. A tid that
// the log lacks is taken for that of a transaction that was rolled back. To start at a time, use [FollowSince].
//
// The feed reads the log, so a slow consumer neither loses transactions nor delays commits. A consumer
// that has caught up receives a commit after a millisecond, if s is or wraps a mirror, a file or a ZEO client. Without
// commits, it asks s only every five seconds, to notice a server that hangs. Other storages, including a file that is
// open read-only, are polled every 100 ms.
//
// The feed ends only with an error, such as that of ctx. To resume, even in another process, pass
// the last tid that was handled. Three errors are permanent, and the first two may also come from a
// transaction's records:
//
//   - A [*RolledBackError]: the database was restored or replaced, and lacks the last transaction that was
//     handled. The consumer holds changes that were rolled back.
//   - Any other [*InvalidError]: a pack has reached a transaction that the feed has yet to yield, so
//     changes may be missing, with the same exception as in [View]. Only a feed from 0 accepts the packed
//     transactions at the beginning of the log. Use a [Cursor] to resume among them.
//   - An [*UnsupportedError]: the feed has reached the end of a historical view, which gets no commits.
func Follow(ctx context.Context, s Storage, after TID) iter.Seq2[*Transaction, error] {
	return func(yield func(*Transaction, error) bool) { (&Cursor{After: after}).Follow(ctx, s)(yield) }
}

// FollowSince is like [Follow], but yields the transactions whose tids are later than the time t, which may be
// in the future. The zero time is the beginning of the log.
//
// A time does not reveal a restore. Once a transaction has been handled, resume with Follow and its tid.
func FollowSince(ctx context.Context, s Storage, t time.Time) iter.Seq2[*Transaction, error] {
	return func(yield func(*Transaction, error) bool) {
		c := &Cursor{After: TIDFromTime(t)}
		c.follow(ctx, s, c.After != 0, yield)
	}
}

// Cursor is the position of a feed that can resume anywhere, even within the packed part of the log.
// A tid alone does not allow that, because it does not show whether the consumer has read the earlier
// transactions before or after the pack. The zero value is the beginning of the log.
type Cursor struct {
	// After is the last transaction that was handled. The consumer sets it, and then saves the cursor.
	After TID
	// Horizon is how far the log was packed when the feed started from 0. The feed sets it.
	Horizon TID
}

// Follow is like the function [Follow], but also accepts the packed transactions up to c.Horizon. If
// another pack has passed both c.Horizon and c.After, it fails before it yields anything.
func (c *Cursor) Follow(ctx context.Context, s Storage) iter.Seq2[*Transaction, error] {
	return func(yield func(*Transaction, error) bool) { c.follow(ctx, s, false, yield) }
}

// follow runs a feed. If atTime is set, c.After is a time, which the log need not contain.
func (c *Cursor) follow(ctx context.Context, s Storage, atTime bool, yield func(*Transaction, error) bool) {
	f := feed{s: s, cursor: c, after: c.After, atTime: atTime, horizon: c.Horizon, previous: new(loadhint.Head), yield: yield}
	delays := backoff.Backoff{Min: minFollowDelay, Max: maxFollowDelay}
	for {
		before := f.after
		err := f.poll(ctx)
		if f.after != before {
			delays.Reset()
		}
		if err == nil {
			err = f.wait(ctx, &delays)
		}
		if err != nil {
			if err != errStopped {
				yield(nil, err)
			}
			return
		}
	}
}

var errStopped = errors.New("the consumer has stopped")

// feed is the state of a [Follow] (rule E7).
type feed struct {
	s              Storage
	cursor         *Cursor
	after, horizon TID
	atTime         bool           // after is a time, and the feed has not found it in the log
	previous       *loadhint.Head // of the last poll that found after in the history
	yield          func(*Transaction, error) bool

	// The latest poll, if it has found nothing to wait for but a commit.
	idle     *loadhint.Head
	idleLast TID
}

// wait returns when the next poll is due.
func (f *feed) wait(ctx context.Context, delays *backoff.Backoff) error {
	if f.idle == nil || f.idle.Changed == nil {
		return delays.Wait(ctx)
	}
	delay := maxQuietTime
	if TID(f.idle.Announced) != f.idleLast { // a wrapper hides commits, or a server has not announced them
		delay = delays.Next()
	}
	timer := time.NewTimer(delay)
	defer timer.Stop()
	select {
	case <-f.idle.Changed:
		// Feeds that read each commit of a busy writer at once would take its processor, and never get a batch.
		return backoff.Sleep(ctx, minFollowDelay)
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err()
}

// unchanged reports whether the storage is as it was at the previous poll, which has found nothing to yield.
func (f *feed) unchanged(head *loadhint.Head, last TID) bool {
	if f.idle == nil || !f.idle.Unbroken() {
		return false
	}
	return last == f.idleLast && head.Packed == f.idle.Packed && head.Origin == f.idle.Origin
}

// poll yields the transactions that s has now.
func (f *feed) poll(ctx context.Context) error {
	head := &loadhint.Head{Position: uint64(f.after), Waits: true}
	last, err := f.s.LastTID(head.Context(ctx))
	switch {
	case err != nil:
		return err
	case last == f.after && (last >= f.horizon || f.previous.Unbroken()):
		f.previous = head
	case last < f.after && (head.Frozen || TID(head.Origin) >= f.after):
	case last < f.after && f.atTime && TID(head.Packed) <= f.after: // nothing was committed since that time
	case f.unchanged(head, last):
	default:
		err = f.read(ctx, head, last)
	}
	f.idle, f.idleLast = nil, last
	if last <= f.after {
		f.idle = head
	}
	if err == nil && head.Frozen {
		return &UnsupportedError{Storage: f.s.Name(), Capability: "waiting for commits in a historical view"}
	}
	return err
}

// read yields the transactions up to last.
func (f *feed) read(ctx context.Context, head *loadhint.Head, last TID) error {
	if err := f.checkHorizon(ctx, head, last); err != nil {
		return err
	}
	// The iteration includes the position, so that no restore can come between the check and the reading.
	checked := f.after == 0
	for txn, err := range f.s.Iterate(loadhint.IntactRecords(ctx), f.after, last) {
		if errtype.Is[*TIDOrderError](err) { // the log was truncated; the next poll finds out where
			return nil
		} else if err != nil {
			return f.explain(ctx, err)
		}
		if !checked {
			checked = true
			if txn.TID != f.after && txn.TID != f.after+1 && !txn.StepsBack {
				if err := f.checkMissing(ctx, head, last); err != nil {
					return err
				}
			}
			if txn.TID == f.after {
				f.atTime, f.previous = false, head
				continue
			}
		}
		if txn.Status == StatusPacked && txn.TID > f.horizon {
			return f.overtaken()
		}
		f.after, f.atTime, f.previous = txn.TID, false, head
		if !f.yield(f.explained(ctx, txn), nil) {
			return errStopped
		}
	}
	switch {
	case f.after == last || head.Broken():
		return nil
	case !checked:
		if err := f.checkMissing(ctx, head, last); err != nil || last < f.after {
			return err
		}
	}
	if last > f.horizon { // a pack has removed the last transaction entirely
		return f.overtaken()
	}
	f.after, f.atTime, f.previous = last, false, head
	return nil
}

// checkHorizon sets the horizon of a feed from 0. For any other feed, it returns an error if it can determine
// in advance that the log is packed to another point than the feed accepts.
func (f *feed) checkHorizon(ctx context.Context, head *loadhint.Head, last TID) error {
	if f.after == 0 {
		horizon, next, err := packedPart(ctx, f.s, last)
		if next == 0 { // the pack may have removed last
			horizon = last
		}
		if err == nil {
			f.horizon = max(horizon, TID(head.Packed))
			f.cursor.Horizon = f.horizon
		}
		return err
	}
	if TID(head.Packed) > max(f.after, f.horizon) {
		return f.overtaken()
	}
	if f.after >= f.horizon {
		return nil
	}
	horizon, next, err := packedPart(ctx, f.s, last)
	switch {
	case horizon > f.horizon:
		return f.overtaken()
	case next > horizon && next <= f.horizon: // the backup is older than the pack that the consumer has seen
		return &RolledBackError{Storage: f.s.Name(), TID: f.horizon}
	}
	return err
}

// checkMissing is called if the log lacks the position. It returns nil only if a pack has removed that
// transaction, and left no sign of having gone further, or if the position is a time.
func (f *feed) checkMissing(ctx context.Context, head *loadhint.Head, last TID) error {
	passed, err := whyMissing(ctx, f.s, head, f.previous, f.after, last)
	switch {
	case passed:
		return f.overtaken()
	case errtype.Is[*InvalidError](err) && f.atTime:
		return nil
	}
	return err
}

// explained returns txn with errors that name a pack or a restore if one is the cause.
func (f *feed) explained(ctx context.Context, txn *Transaction) *Transaction {
	out := *txn
	out.Records = func(yield func(Record, error) bool) {
		for rec, err := range txn.Records {
			if err != nil {
				err = f.explain(ctx, err)
			} else if damage := checkMarked(ctx, f.s, &out.Meta, rec); damage != nil {
				yield(Record{}, damage)
				return
			} else if open := rec.OpenBlob; open != nil {
				rec.OpenBlob = f.explainedBlob(out.TID, open)
			}
			if !yield(rec, err) {
				return
			}
		}
	}
	return &out
}

// explainedBlob wraps the OpenBlob of a record in transaction tid. The result does not use f, because it
// may be called from another goroutine.
func (f *feed) explainedBlob(tid TID, open func(context.Context) (io.ReadCloser, error)) func(context.Context) (io.ReadCloser, error) {
	at := feed{s: f.s, after: tid, horizon: f.horizon, previous: f.previous}
	return func(ctx context.Context) (io.ReadCloser, error) {
		blob, err := open(ctx)
		if err != nil {
			err = at.explain(ctx, err)
		}
		return blob, err
	}
}

// explain adds the cause to a failed read, if the feed cannot continue from its position.
func (f *feed) explain(ctx context.Context, failure error) error {
	cause := f.diagnose(ctx)
	if errors.Is(failure, loadhint.ErrPacked) && !errtype.Is[*RolledBackError](cause) {
		return f.overtaken()
	}
	if errtype.Is[*InvalidError](cause) {
		return fmt.Errorf("%w: %w", cause, failure)
	}
	return failure
}

// diagnose returns the error with which a new poll would begin, if any.
func (f *feed) diagnose(ctx context.Context) error {
	head := &loadhint.Head{Position: uint64(f.after)}
	last, err := f.s.LastTID(head.Context(ctx))
	if err != nil || f.after == 0 || last < f.after && TID(head.Origin) >= f.after {
		return err
	}
	if next, err := firstHeader(ctx, f.s, max(f.after, f.horizon)+1, last); err != nil {
		return err
	} else if next.Status == StatusPacked || TID(head.Packed) > max(f.after, f.horizon) {
		return f.overtaken()
	}
	if at, err := firstHeader(ctx, f.s, f.after, f.after); err != nil || at.TID == f.after {
		return err
	}
	return f.checkMissing(ctx, head, last)
}

func (f *feed) overtaken() error {
	return &InvalidError{Op: "follow " + f.s.Name(), Reason: fmt.Sprintf("a pack may have removed changes after %v", f.after)}
}
