package compare

import (
	"context"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/storage"
)

// Difference is a place at which two logs differ although no pack explains it.
type Difference struct {
	First storage.TID
	What  string
}

// Whole compares target with source up to through, and returns a difference or nil (rule S15). It compares the transactions
// that neither has packed one by one, and the rest by their objects, which takes no load for each removed record.
// It ignores blobs. If a replica fails, it returns a [*storage.BackendError] that names it.
//
// If source was packed beyond through, nothing is left to compare until target has caught up.
func Whole[R Replica](ctx context.Context, env Env, target, source R, through storage.TID) (*Difference, error) {
	horizons, err := LatestPackTimes(ctx, []R{target, source}, through)
	if err != nil {
		return nil, err
	}
	a := Agreement[R]{Replicas: []R{target, source}, Last: through, Horizons: horizons}
	packed, sourceHorizon := slices.Max(a.Horizons), a.Horizons[1]
	if d, err := firstDifference(ctx, a.Replicas, packed+1, through); d != nil || err != nil {
		return d, err
	}
	if packed == 0 || sourceHorizon > through {
		return nil, nil
	}
	task := progress.Start(ctx, "comparing the objects of two backends")
	defer task.End()
	a.Survey = &Survey[R]{Env: env, Then: packed}
	defer a.Survey.Close()
	found, err := a.Check(ctx)
	if err != nil || len(found) == 0 {
		return nil, err
	}
	m := found[0]
	d := &Difference{What: fmt.Sprintf("the data of object %v differs", m.OIDs[0])}
	if len(m.Behind) > 0 {
		d.What = fmt.Sprintf("%s lacks a revision of object %v, which may be in use", m.Behind[0].Name(), m.OIDs[0])
	}
	serials, err := SerialsAt(ctx, a.Replicas, m.OIDs[0], m.At+1)
	if err != nil {
		return nil, err
	}
	d.First = slices.Max(serials)
	return d, nil
}

// Unpacked is like [Whole], but compares only the transactions that neither log has packed.
func Unpacked[R Replica](ctx context.Context, target, source R, through storage.TID) (*Difference, error) {
	horizons, err := LatestPackTimes(ctx, []R{target, source}, through)
	if err != nil {
		return nil, err
	}
	return firstDifference(ctx, []R{target, source}, slices.Max(horizons)+1, through)
}

// LatestPackTimes returns the result of latestPackTime for each replica.
func LatestPackTimes[R Replica](ctx context.Context, replicas []R, last storage.TID) (times []storage.TID, _ error) {
	for _, r := range replicas {
		tid, err := latestPackTime(ctx, r.Storage(), last)
		if err != nil {
			return nil, failure(r.Name(), err)
		}
		times = append(times, tid)
	}
	return times, nil
}

// latestPackTime returns the latest time to which s may have been packed, or 0 if it was not. That can be after its last
// packed transaction, because Python's pack drops transactions that hold only garbage. It therefore assumes a pack up to
// just before the next transaction, but not beyond last.
func latestPackTime(ctx context.Context, s storage.Storage, last storage.TID) (storage.TID, error) {
	horizon, err := PackHorizon(ctx, s)
	if err != nil || horizon == 0 || horizon >= last {
		return horizon, err
	}
	next, _, err := FirstFrom(ctx, s, horizon+1, last)
	if next == 0 {
		return last, err
	}
	return max(horizon, next-1), err
}

// firstDifference reads a range of the logs of a target and a source side by side.
func firstDifference[R Replica](ctx context.Context, pair []R, from, through storage.TID) (*Difference, error) {
	if from > through {
		return nil, nil
	}
	task := progress.Start(ctx, "comparing the logs of two backends")
	defer task.End()
	target, source := pair[0], pair[1]
	var logs [2]*Cursor
	for i, r := range pair {
		logs[i] = NewCursor(ctx, r.Storage().Iterate(loadhint.IgnoreBlobs(ctx), from, through), WithoutBlobs)
		defer logs[i].Close()
	}
	for first := true; ; first = false {
		var txns [2]Summary
		for i, log := range logs {
			txn, more, err := log.Next()
			if err != nil {
				return nil, failure(pair[i].Name(), err)
			}
			txns[i] = txn
			if !more {
				txns[i].TID = storage.MaxTID
			}
		}
		t, s := &txns[0], &txns[1]
		targetHasIntactCopy := s.Damaged && !t.Damaged && len(t.Records) >= len(s.Records)
		switch {
		case t.TID > s.TID:
			return &Difference{s.TID, fmt.Sprintf("%s lacks transaction %v", target.Name(), s.TID)}, nil
		case t.TID < s.TID:
			return &Difference{t.TID, fmt.Sprintf("%s lacks transaction %v", source.Name(), t.TID)}, nil
		case t.TID == storage.MaxTID:
			return nil, nil
		case t.Digest != s.Digest && !targetHasIntactCopy: // an intact target may differ from a damaged source (rule V16)
			return &Difference{t.TID, fmt.Sprintf("the contents of transaction %v differ", t.TID)}, nil
		case first:
			from = t.TID
		}
		task.Report(float64(t.TID-from) / float64(through-from+1)) // this assumes a steady rate of commits
	}
}
