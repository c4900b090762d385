package siblings

import (
	"context"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/storage"
)

// Mirror is implemented by the [health.Monitor] of a mirror.
type Mirror interface {
	// PackHorizon returns the time of the last pack, up to which undo is refused.
	PackHorizon() storage.TID
	// Settle waits for the commit lock, and resolves any in-doubt transaction.
	Settle(context.Context) error
	// Notebook returns the membership store if that can hold notes, and otherwise nil.
	Notebook() Notebook
}

// mirror returns nil unless m is a mirror.
func (m *member) mirror() Mirror {
	mirror, _ := health.Of(m.storage).(Mirror)
	return mirror
}

func (m *member) packHorizon(ctx context.Context) (storage.TID, error) {
	if mirror := m.mirror(); mirror != nil {
		return mirror.PackHorizon(), nil
	}
	return compare.PackHorizon(ctx, m.storage)
}

const (
	// voteTimeout bounds the wait for a client that has voted, and neither finishes nor aborts.
	voteTimeout = 5 * time.Minute
	votePoll    = 20 * time.Millisecond
)

// awaitVotes waits until the transactions that have voted are aborted or visible. A move may have finished
// in its source before the floor, and not yet in its target (rule K15).
func awaitVotes(ctx context.Context, members ...*member) error {
	limited, cancel := context.WithTimeout(ctx, voteTimeout)
	defer cancel()
	for _, m := range members {
		err := m.awaitVotes(limited)
		if err != nil && limited.Err() != nil {
			err = fmt.Errorf("a transaction has not finished within %v of its vote", voteTimeout)
		}
		if err != nil {
			return m.unavailable(ctx, err)
		}
	}
	return nil
}

func (m *member) awaitVotes(ctx context.Context) error {
	mirror, tracker := m.mirror(), points.Of(m.storage)
	switch {
	case mirror == nil:
		return m.awaitCommitLock(ctx)
	case tracker == nil: // the only mirror of a standalone server
		return mirror.Settle(ctx)
	}
	ended := tracker.Outstanding()
	committed, ok := ended()
	for ; !ok; committed, ok = ended() {
		if err := backoff.Sleep(ctx, votePoll); err != nil {
			return err
		}
	}
	if last, err := m.storage.LastTID(ctx); err != nil || last >= committed {
		return err
	}
	return mirror.Settle(ctx)
}

// awaitCommitLock votes an empty transaction and aborts it, which any kind of storage orders after the
// earlier votes. A storage that refuses that, because it is read-only or full, has no vote to wait for.
func (m *member) awaitCommitLock(ctx context.Context) error {
	txn, err := m.storage.Begin(ctx, storage.Meta{})
	if err != nil {
		return ctx.Err()
	}
	vote, refused := txn.Vote(ctx)
	if err := txn.Abort(context.WithoutCancel(ctx)); refused == nil && err != nil {
		return err
	}
	for refused == nil { // the commit before it may still wait for its fsync
		if last, err := m.storage.LastTID(ctx); err != nil || last >= vote.Last {
			return err
		}
		if err := backoff.Sleep(ctx, votePoll); err != nil {
			return err
		}
	}
	return ctx.Err()
}
