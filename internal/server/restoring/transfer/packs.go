package transfer

import (
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// Package logcopy detects what packs do to a copy. Where the library then refuses, the command warns and continues.

type transactions = iter.Seq2[*storage.Transaction, error]

// guardPacks returns log, which follows transaction after, and ends it with errPacked if a pack overtakes it.
func (c *copier) guardPacks(ctx context.Context, after storage.TID, log transactions) transactions {
	if c.Source.Kind != location.Server { // the others are fixed views
		return log
	}
	guarded := func(yield func(*storage.Transaction, error) bool) error {
		guard, first := logcopy.NewPackGuard(c.source, after), true
		for txn, err := range log {
			if err != nil {
				return err
			}
			if first && txn.Status == storage.StatusPacked {
				horizon, err := compare.PackHorizon(ctx, c.source)
				if err != nil {
					return err
				}
				guard = logcopy.NewPackGuard(c.source, horizon)
			}
			first = false
			if err := guard.Check(ctx, txn.Meta); err != nil || !yield(txn, nil) {
				return err
			}
		}
		return guard.Finish(ctx)
	}
	return func(yield func(*storage.Transaction, error) bool) {
		if err := guarded(yield); errors.Is(err, loadhint.ErrPacked) {
			yield(nil, errPacked)
		} else if err != nil {
			yield(nil, err)
		}
	}
}

// bridgeGap returns log, which follows the destination's last transaction. If a pack has overtaken the
// destination, the log is preceded by the deletions that this pack has removed.
func (c *copier) bridgeGap(ctx context.Context, last storage.TID, log transactions) transactions {
	if samePack := c.unfinished != nil && !c.repacked; last == 0 || samePack {
		return log
	}
	return func(yield func(*storage.Transaction, error) bool) {
		first := true
		for txn, err := range log {
			if err == nil && first && txn.Status == storage.StatusPacked {
				var deletions *storage.Transaction
				switch deletions, err = c.missedDeletions(ctx, last); {
				case deletions == nil:
				case deletions.TID >= txn.TID: // no tid is free
					txn = withDeletions(txn, deletions)
				default:
					deletions.Python2 = txn.Python2
					if !yield(deletions, nil) {
						return
					}
				}
			}
			first = false
			if !yield(txn, err) {
				return
			}
		}
	}
}

// withDeletions adds the records of deletions to the packed transaction txn. A comparison takes them for
// records that the pack has removed from the source.
func withDeletions(txn, deletions *storage.Transaction) *storage.Transaction {
	out := *txn
	out.Records = func(yield func(storage.Record, error) bool) {
		for rec, err := range deletions.Records {
			rec.TID = txn.TID
			if !yield(rec, err) {
				return
			}
		}
		txn.Records(yield)
	}
	return &out
}

// missedDeletions returns the transaction to insert after last, or nil.
func (c *copier) missedDeletions(ctx context.Context, last storage.TID) (*storage.Transaction, error) {
	// A destination that ends with a packed transaction may be an interrupted copy of the same pack.
	if _, packed, _ := compare.FirstFrom(ctx, c.dest, last, last); !packed {
		c.Warn(fmt.Sprintf("%v was packed beyond the end of %v, which will lack part of the history after %s",
			c.Source, c.Dest, describe(last)))
	}
	deletions, err := logcopy.Deletions(ctx, c.dest, c.source, last+1)
	if errtype.Is[*storage.CorruptError](err) { // damaged data must not decide what is deleted
		c.Warn(fmt.Sprintf("%v may keep objects that a pack has removed from %v: %v", c.Dest, c.Source, err))
		return nil, nil
	}
	return deletions, err
}

// warnIncomplete warns if the destination, which ends at last, lacks objects because of a pack that the
// source has not had. checkHorizon rules that out for a partial file, and chooseBase for an archive.
func (c *copier) warnIncomplete(ctx context.Context, last storage.TID) error {
	canLoad := c.Source.Kind == location.File || c.Source.Kind == location.Server
	if c.unfinished != nil || !canLoad {
		return nil
	}
	err := logcopy.CheckComplete(ctx, c.dest, c.source, last)
	if !errors.Is(err, logcopy.ErrIncomplete) {
		return err
	}
	c.Warn(fmt.Sprintf("%v ends in packed transactions, and lacks objects that %v has; unless a pack of its own has removed them as garbage, %s",
		c.Dest, c.Source, newDestHint))
	return nil
}
