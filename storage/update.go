package storage

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/txlink"
)

// Limits of [Update]. Its doc comment states their effect.
const (
	maxConflicts     = 200
	minConflictDelay = time.Millisecond
	maxConflictDelay = 500 * time.Millisecond

	maxLostCommits = 3

	maxResolveAttempts = 20
	minResolveDelay    = 5 * time.Millisecond
	maxResolveDelay    = time.Second

	finishGrace = 2 * time.Second
)

// Load returns the current revision of oid, or a [*NotFoundError] if the object does not exist.
// Pass the revision's Serial to [Txn.Store] to replace it. (ZODB: load.)
func Load(ctx context.Context, s Storage, oid OID) (Revision, error) {
	return s.LoadBefore(ctx, oid, MaxTID)
}

// Update runs fn in a new transaction, commits the changes that fn has staged, and returns the
// tid. If fn returns an error or panics, Update aborts the transaction and passes the error or
// panic on. fn must not vote, finish, abort or retain the transaction. [Transact] is simpler, unless
// the transaction needs explicit serials, or combines an undo with other changes.
//
// fn stores an object that does not exist with serial 0, even if the object has been deleted.
//
// After a [*ConflictError] or [*ReadConflictError], Update runs fn again in a new transaction,
// with randomized backoff. fn must therefore load the objects that it changes each time, and
// should have no other effects. Its loads see the latest commits, not a snapshot or its own staged
// changes: use [Txn.CheckCurrent] for objects that it only reads. Update returns the last conflict
// after 200 attempts, which takes about half a minute. Use ctx to give up earlier.
//
// The changes are committed at most once, and the error shows whether they were:
//
//   - nil: the transaction was committed.
//   - An [*OutcomeUnknownError]: the transaction may have been committed.
//   - Any other error: the transaction was not committed.
//
// If a mirror reports an unknown outcome, Update waits about ten seconds at most for the mirror to
// resolve it, and then looks for the transaction in the log. It runs fn again only if the log
// proves that the transaction was not committed. The outcome stays unknown if meta.TID is set, or
// if the storage cannot resolve it, as when a ZEO client loses its connection.
//
// If ctx is done before the finish, nothing is committed. A finish that has begun gets two more
// seconds, so Update can succeed although ctx is done. Only after that is the outcome unknown.
func Update(ctx context.Context, s Storage, meta Meta, fn func(Txn) error) (TID, error) {
	return retry(ctx, s, meta, new(txlink.Ticket), func(txn Txn) (Vote, error) {
		if err := fn(txn); err != nil {
			return Vote{}, err
		}
		return txn.Vote(ctx)
	})
}

// Revert undoes transaction tid in a new transaction, and returns the tid of that. Each object that tid has changed
// gets its previous data and blob back, and those that it has created are deleted. Reverting the result redoes tid.
//
// Revert returns an [*UndoError] if one of the objects has since been changed to another state, or if tid is packed
// or unknown, and an [*UnsupportedError] unless s is an [Undoer]. The other errors are those of [Update].
func Revert(ctx context.Context, s Storage, meta Meta, tid TID) (TID, error) {
	return Update(ctx, s, meta, func(txn Txn) error { return Undo(ctx, txn, tid) })
}

// retry is the loop of [Update] and [Transact]. attempt stages the changes and votes.
func retry(ctx context.Context, s Storage, meta Meta, ticket *txlink.Ticket, attempt func(Txn) (Vote, error)) (TID, error) {
	delays := backoff.Backoff{Min: minConflictDelay, Max: maxConflictDelay}
	deleted := deletions{s: s}
	for conflicts, lost := 0, 0; ; {
		start := time.Now()
		tid, err := commit(ctx, s, meta, func(txn Txn) (Vote, error) { return attempt(deleted.wrap(txn)) })
		took := time.Since(start)
		ticket.Release()
		if notCommitted, ok := err.(*lostCommitError); ok {
			if lost++; lost == maxLostCommits {
				return 0, &UnavailableError{Err: notCommitted}
			}
			continue
		}
		if !isConflict(err) {
			return tid, err
		}
		if deleted.learn(ctx, err) { // no other writer was involved
			continue
		}
		if conflicts++; conflicts == maxConflicts {
			return 0, fmt.Errorf("update failed after %d conflicts: %w", conflicts, err)
		}
		// A conflict is reported just after the competing commit, which is the best moment to
		// retry. A caller that always slept first would starve behind a busy writer.
		var stopped error
		if conflicts%2 == 0 {
			delay := delays.Next()
			stopped = backoff.Sleep(ctx, delay/2+rand.N(delay/2))
		}
		if stopped == nil {
			stopped = ticket.Wait(ctx, uint64(conflictOID(err)), took)
		}
		if stopped != nil {
			return 0, fmt.Errorf("%w after a conflict: %v", stopped, err)
		}
	}
}

// isConflict reports whether err is a conflict, and not another error that wraps one.
func isConflict(err error) bool {
	return (errtype.Is[*ConflictError](err) || errtype.Is[*ReadConflictError](err)) && Classify(err) == ClassAnswer
}

// conflictOID returns the object of a conflict.
func conflictOID(err error) OID {
	if c, ok := errors.AsType[*ConflictError](err); ok {
		return c.OID
	}
	c, _ := errors.AsType[*ReadConflictError](err)
	return c.OID
}

// lostCommitError reports that a transaction whose outcome was unknown turned out not to be
// committed. It does not wrap its cause, which may match [*OutcomeUnknownError].
type lostCommitError struct{ unknown *OutcomeUnknownError }

func (e *lostCommitError) Error() string {
	return fmt.Sprintf("transaction %v was not committed: %v", e.unknown.TID, e.unknown.Err)
}

// commit makes one attempt of [retry].
func commit(ctx context.Context, s Storage, meta Meta, attempt func(Txn) (Vote, error)) (TID, error) {
	txn, err := s.Begin(ctx, meta)
	if err != nil {
		return 0, err
	}
	defer txn.Abort(ctx) // releases the lock even if ctx is done; has no effect after Finish
	vote, err := attempt(txn)
	if err != nil {
		return 0, err
	}
	if err := ctx.Err(); err != nil {
		return 0, err // the same error from Finish would leave the outcome unknown
	}
	if ctx.Done() == nil {
		return finish(ctx, s, meta, txn, vote)
	}
	extended, release := withGrace(ctx, finishGrace)
	defer release()
	tid, err := finish(extended, s, meta, txn, vote)
	if extended.Err() != nil && errors.Is(err, context.Canceled) {
		return 0, &OutcomeUnknownError{TID: vote.TID, Err: ctx.Err()} // which may be a deadline
	}
	return tid, err
}

// withGrace returns a context with the values of ctx that is canceled grace after ctx is done.
func withGrace(ctx context.Context, grace time.Duration) (_ context.Context, release func()) {
	extended, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		_ = backoff.Sleep(extended, grace) // release ends it
		cancel()
	})
	return extended, func() {
		stop()
		cancel()
	}
}

// finish finishes txn, which has voted, and tries to resolve an unknown outcome.
func finish(ctx context.Context, s Storage, meta Meta, txn Txn, vote Vote) (TID, error) {
	tid, err := txn.Finish(ctx)
	if err == nil {
		return tid, nil
	}
	unknown, ok := errors.AsType[*OutcomeUnknownError](err)
	if !ok {
		// The storage does not promise to resolve this outcome or to retire the tid, so neither
		// the presence nor the absence of the tid in its log would prove anything.
		return 0, &OutcomeUnknownError{TID: vote.TID, Err: err}
	}
	if unknown.TID == 0 || meta.TID != 0 { // another caller can choose the same tid
		return 0, err
	}
	committed, why := resolve(ctx, s, vote.Last, unknown.TID)
	switch {
	case why != nil:
		return 0, fmt.Errorf("%w; cannot resolve it: %v", err, why)
	case !committed:
		return 0, &lostCommitError{unknown}
	}
	return unknown.TID, nil
}

// resolve reports whether the in-doubt transaction tid, which voted directly after previous, was
// committed. It retries while the storage is unavailable.
func resolve(ctx context.Context, s Storage, previous, tid TID) (committed bool, err error) {
	delays := backoff.Backoff{Min: minResolveDelay, Max: maxResolveDelay}
	for attempt := 1; ; attempt++ {
		committed, err = findOutcome(ctx, s, previous, tid)
		if !errtype.Is[*UnavailableError](err) || attempt == maxResolveAttempts {
			return committed, err
		}
		if err := delays.Wait(ctx); err != nil {
			return false, err
		}
	}
}

// findOutcome makes one attempt of [resolve].
func findOutcome(ctx context.Context, s Storage, previous, tid TID) (committed bool, err error) {
	last, err := settle(ctx, s)
	if err != nil || last <= tid {
		return last == tid, err
	}
	// Other transactions have been committed since, and a pack may have removed tid from the log.
	// Such a pack would also have removed or marked previous, so tid is proved absent only if
	// previous is intact. The second pass detects a pack that completed during the first.
	for range 2 {
		intact := false
		for txn, err := range s.Iterate(ctx, previous, tid) {
			switch {
			case err != nil:
				return false, err
			case txn.TID == tid:
				return true, nil
			case txn.TID == previous:
				intact = txn.Status != StatusPacked
			}
		}
		if !intact {
			return false, errors.New("the transaction is not in the log, but a pack may have removed it")
		}
	}
	return false, nil
}

// settle makes s resolve its in-doubt transactions by voting an empty one (rule C6), and returns
// the last tid after that.
func settle(ctx context.Context, s Storage) (TID, error) {
	txn, err := s.Begin(ctx, Meta{})
	if err != nil {
		return 0, err
	}
	defer txn.Abort(ctx)
	vote, err := txn.Vote(ctx)
	return vote.Last, err
}
