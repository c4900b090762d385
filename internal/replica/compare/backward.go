package compare

import (
	"context"
	"iter"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/storage"
)

// A log can only be read forwards, and a span of time says nothing about the number of transactions
// in it. A search from the end therefore reads spans of headers, adapts their width to what they hold, and
// abandons one that holds too many (rule N2).
const (
	firstWindow  = storage.TID(1<<32) / 60 // one second
	windowGrowth = 8
)

// spanLimit returns how many transactions a span may hold, given how many were found before it.
func spanLimit(found int) int { return min(max(2*found, 32), 4096) }

// Backward yields the tids of s up to through, in descending order. It reads no records, and its work
// grows with the number of tids that the caller takes. If tids step back in the log, it may omit some.
func Backward(ctx context.Context, s storage.Storage, through storage.TID) iter.Seq2[storage.TID, error] {
	return func(yield func(storage.TID, error) bool) {
		found, span := 0, firstWindow
		crowded := storage.TID(0) // if not 0, too many transactions lie between it and through
		for through := through; through > 0; {
			from := through - min(span, through-1)
			if crowded != 0 && crowded <= through {
				from = crowded + (through-crowded+1)/2
			}
			limit := spanLimit(found)
			tids, err := firstTIDs(ctx, s, from, through, limit+1)
			if err != nil {
				yield(0, err)
				return
			}
			if len(tids) > limit && from < through {
				crowded = max(from, tids[0])
				continue
			}
			for _, tid := range slices.Backward(slices.Sorted(slices.Values(tids))) {
				if tid >= from && !yield(tid, nil) {
					return
				}
			}
			if len(tids) > 0 {
				crowded = 0
			}
			found += len(tids)
			// At the same density, the next span holds half of its limit.
			growth := min(windowGrowth, float64(spanLimit(found))/float64(2*len(tids)+1))
			span, through = storage.TID(min(growth*float64(through-from+1), float64(storage.MaxTID))), from-1
		}
	}
}

// firstTIDs returns the tids of the first n transactions in a range.
func firstTIDs(ctx context.Context, s storage.Storage, from, through storage.TID, n int) (tids []storage.TID, err error) {
	for txn, err := range s.Iterate(loadhint.HeadersOnly(ctx), from, through) {
		if err != nil {
			return nil, err
		}
		if tids = append(tids, txn.TID); len(tids) == n {
			break
		}
	}
	return tids, nil
}
