package raidstorage

import (
	"cmp"
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/internal/mirror/compare"
)

// Each file appends its own covering transaction (see compare.Covered), with the same late tid however long
// its log is. Startup therefore judges such a log by the transaction before it. Otherwise an outdated
// backend would pass for a complete one, or for the newest.

// coveredBy returns the predecessor of last, the last transaction of s, if last is a covering transaction.
// Otherwise it returns nil.
func coveredBy(ctx context.Context, s *session, last *Landmark) (*Landmark, error) {
	if last == nil || len(last.OIDs) > 0 {
		return nil, nil
	}
	tid, err := compare.Covered(ctx, s.storage, last.TID)
	if err != nil {
		return nil, err
	}
	return landmarkAt(ctx, s.storage, tid)
}

// withoutCovering returns c as it was before its covering transaction, if it ends with one.
func (c candidate) withoutCovering() candidate {
	c.last = cmp.Or(c.covered, c.last)
	return c
}

// longestLog returns the candidate whose data ends last.
func longestLog(all []candidate) candidate {
	return slices.MaxFunc(all, func(a, b candidate) int {
		return cmp.Or(cmp.Compare(a.withoutCovering().end(), b.withoutCovering().end()), cmp.Compare(a.end(), b.end()))
	})
}

// ignoreEarlyCoverings removes from the candidates each covering transaction that keep does not have in
// the same place. Their recoveries truncate it.
func (st *startup) ignoreEarlyCoverings(ctx context.Context, all []candidate, keep candidate) error {
	for i, c := range all {
		if c.covered == nil || c.s == keep.s {
			continue
		}
		var covered TID
		if keep.end() >= c.end() {
			var err error
			covered, err = onWorker(ctx, st.m, "compare", keep.s, func(ctx context.Context) (TID, error) {
				return compare.Covered(ctx, keep.s.storage, c.end())
			})
			if err != nil {
				return err
			}
		}
		if covered != c.covered.TID {
			all[i] = c.withoutCovering()
			all[i].coveredEarly = true
		}
	}
	return nil
}
