package archive

// A transaction that the source has only in a damaged form is archived with the damage mark, so that the
// later commits are backed up too (rule B9). It never displaces an intact version: a base that the archive
// can do without is not written, and expiry keeps the earlier data otherwise.

import (
	"context"
	"iter"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	repairSourceHint = `repair the database with "zeoraid verify -repair"; if another tool has rewritten the file, see "zeoraid fs rechecksum"`
	// maxRechecked is the number of marked transactions that an audit looks up in the source.
	maxRechecked = 100
)

type transactions = iter.Seq2[*storage.Transaction, error]

// mirror is a source with several backends.
type mirror interface {
	IterateVerified(context.Context, storage.TID, storage.TID) transactions
}

// verifiedLog iterates over s and verifies the transaction checksums that s has. A mirror replaces a
// damaged transaction with another backend's. One without an intact copy is yielded with the damage mark.
func verifiedLog(ctx context.Context, s storage.Storage, from, through storage.TID) transactions {
	return func(yield func(*storage.Transaction, error) bool) {
		for next := from; next <= through; {
			var failure error
			for txn, err := range logUntilDamage(ctx, s, next, through) {
				failure = err
				if err != nil {
					break
				}
				next = txn.TID + 1
				if !yield(txn, nil) {
					return
				}
			}
			if failure == nil {
				return
			}
			if errtype.Is[*storage.CorruptError](failure) {
				for txn, err := range salvagedLog(ctx, s, next, through) {
					// After a tid that steps back, the next tid does not identify the rest of the log.
					if err == nil && compare.IsDamaged(txn) && !txn.StepsBack {
						next, failure = txn.TID+1, nil
						if !yield(txn, nil) {
							return
						}
					}
					break
				}
			}
			if failure != nil {
				yield(nil, failure)
				return
			}
		}
	}
}

// logUntilDamage fails at the first transaction that s, if it has checksums, finds to be damaged.
func logUntilDamage(ctx context.Context, s storage.Storage, from, through storage.TID) transactions {
	if m, ok := s.(mirror); ok {
		return m.IterateVerified(ctx, from, through)
	}
	if _, err := storage.Can[storage.Prover](s); err != nil {
		return s.Iterate(ctx, from, through)
	}
	return compare.Verified(ctx, s, func(ctx context.Context) transactions { return s.Iterate(ctx, from, through) })
}

func salvagedLog(ctx context.Context, s storage.Storage, from, through storage.TID) transactions {
	_, isMirror := s.(mirror) // a wrapper must not be bypassed
	if m := health.LocalOf(s); m != nil && isMirror {
		return m.Salvage(ctx, from, through)
	}
	return s.Iterate(checksum.Salvaging(ctx), from, through)
}

func (e *entry) marked() bool { return checksum.IsDamaged(uint64(e.TID), e.meta().Extension) }

// isDamagedPair reports whether a and b are versions of one transaction whose contents damage may have changed.
func isDamagedPair(a, b compare.Summary) bool { return a.TID == b.TID && (a.Damaged || b.Damaged) }

// noteMarked raises AlertCorrupt for a transaction that is being archived with the damage mark.
func (st *state) noteMarked(tid storage.TID) {
	var first bool
	st.update(func(st *state) { first, st.marked = st.marked == 0, max(st.marked, tid) })
	if first {
		st.log.Warn("backup continues with a damaged transaction", "tid", tid, "hint", repairSourceHint)
	}
}

// auditedMarks updates AlertCorrupt with the sorted marks that an audit has found up to through.
func (st *state) auditedMarks(marked []storage.TID, through storage.TID) {
	st.update(func(st *state) {
		switch {
		case st.marked > through:
		case len(marked) > 0:
			st.marked = marked[len(marked)-1]
		default:
			st.marked = 0
		}
	})
}

func (st *state) hasMarks() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.marked != 0 || st.markedBlob.TID != 0
}

// anyRepaired reports whether one of the marked transactions is now intact in the source, or was packed away.
func (s *session) anyRepaired(ctx context.Context, marked []storage.TID) bool {
	return slices.ContainsFunc(marked[:min(len(marked), maxRechecked)], func(tid storage.TID) bool {
		for txn, err := range logUntilDamage(loadhint.IgnoreBlobs(ctx), s.source.Storage, tid, tid) {
			return err == nil && !compare.IsDamaged(txn)
		}
		return true
	})
}

// checkNotWorse refuses a damaged transaction if the latest state can be restored with its intact version.
func (s *session) checkNotWorse(d *draft, txn *storage.Transaction) error {
	if d.replaces == nil || !compare.IsDamaged(txn) {
		return nil
	}
	if _, marked := slices.BinarySearch(d.replaces.marked, txn.TID); marked {
		return nil
	}
	return &storage.CorruptError{Storage: s.source.Storage.Name(), Offset: -1, TID: txn.TID, Reason: checksum.Mismatch}
}

// checkIntactKept fails if plan keeps a transaction with the damage mark, and deletes an intact version of it.
func (a *Archive) checkIntactKept(ctx context.Context, plan expiryPlan) error {
	var deleted []segment
	for _, o := range plan.segments {
		if strings.HasSuffix(o.Key, segmentSuffix) {
			deleted = append(deleted, segment{Object: o})
		}
	}
	if len(deleted) == 0 {
		return nil
	}
	marked, ignore := make(map[hexTID]bool), func(error) {} // a corrupt segment holds no version
	err := a.scan(ctx, plan.kept, false, ignore, func(e *entry) error {
		if e.marked() {
			marked[e.TID] = true
		}
		return nil
	})
	if err != nil || len(marked) == 0 {
		return err
	}
	return a.scan(ctx, deleted, false, ignore, func(e *entry) error {
		if !marked[e.TID] || e.marked() {
			return nil
		}
		return newError(errCorruptSource, repairSourceHint, "the earlier data is kept: it has transaction %v intact, which a later base has damaged", e.TID.tid())
	})
}
