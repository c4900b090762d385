package compare

import (
	"context"
	"iter"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/storage"
)

// Fork describes where the logs of a target and a source diverge.
type Fork struct {
	// Last is the target's last transaction before the fork, or 0 if there is none.
	Last storage.TID
	// Shared is the last transaction that both logs have, or 0 if there is none. It is less than
	// Last if a pack of the source has removed transactions that the target still has.
	Shared storage.TID
	// First is the first transaction that differs or that only one log has. It is 0 if the logs
	// are equal.
	First storage.TID
	Extra int64       // the number of the target's transactions after Last
	End   storage.TID // the target's last transaction
	Empty bool        // the target has no transactions
	// LostBlobs lists the blobs that the target has lost. Only a full comparison finds them.
	LostBlobs []BlobID
	// The last packed transaction of each log.
	TargetHorizon, SourceHorizon storage.TID
}

// TargetError marks an error of [LastCommon] that came from the target, not from the source.
type TargetError struct{ Err error }

func (e *TargetError) Error() string { return e.Err.Error() }
func (e *TargetError) Unwrap() error { return e.Err }

// fromTarget marks the error in the result of a call to the target.
func fromTarget[T any](value T, err error) (T, error) {
	if err != nil {
		err = &TargetError{err}
	}
	return value, err
}

// LastCommon finds the last transaction that target and source have in common, by digest (rule
// V1). It ignores the source's transactions after through, which are not acknowledged, and
// differences that a pack of either log explains.
//
// If full is set, LastCommon compares the entire logs, including blobs. Otherwise it searches
// back from the end of the target, and assumes that everything before a common transaction is
// equal.
func LastCommon(ctx context.Context, target, source storage.Storage, through storage.TID, full bool) (Fork, error) {
	return LastCommonKnown(ctx, target, source, through, storage.MaxTID, full)
}

// LastCommonKnown is like [LastCommon] for a target that is known to have received the log up to
// known and no further. A later transaction that only the target has was written by another
// program, and is never attributed to a pack of the source (rule V11).
func LastCommonKnown(ctx context.Context, target, source storage.Storage, through, known storage.TID, full bool) (Fork, error) {
	end, err := fromTarget(target.LastTID(ctx))
	if err != nil {
		return Fork{}, err
	}
	p, err := newLogPair(ctx, target, source)
	if err != nil {
		return Fork{}, err
	}
	search := forkSearch{logPair: p, through: through, known: known, end: end}
	if !full {
		search.filter, ctx = WithoutBlobs, loadhint.IgnoreBlobs(ctx)
	}
	if !full && end != 0 && end <= through {
		if next, ok, err := search.continues(ctx, end); err != nil {
			return Fork{}, err
		} else if ok {
			return Fork{
				Last:          end,
				Shared:        end,
				First:         next,
				End:           end,
				TargetHorizon: p.target.horizon,
				SourceHorizon: p.source.horizon,
			}, nil
		}
	}
	earlier, stop := iter.Pull2(Backward(ctx, target, end))
	defer stop()
	from := max(end, 1)
	if full {
		from = 1
	}
	for step := windowGrowth; ; step *= windowGrowth {
		fork, err := search.from(ctx, from)
		fork.End, fork.Empty = end, end == 0
		fork.TargetHorizon, fork.SourceHorizon = p.target.horizon, p.source.horizon
		if err != nil || fork.Shared != 0 || from <= 1 {
			return fork, err
		}
		for i := 0; i < step && from > 1; i++ {
			tid, err, _ := earlier()
			if from, err = fromTarget(max(tid, 1), err); err != nil {
				return fork, err
			}
		}
	}
}

// forkSearch holds the parameters of one call of LastCommonKnown.
type forkSearch struct {
	logPair
	through, known storage.TID
	end            storage.TID // of the target
	filter         func(*storage.Transaction) *storage.Transaction
}

// keeps reports whether the target can keep t, its version of the source's transaction s. In a full
// comparison, an intact version prevails over a damaged one (rule V16).
func (f *forkSearch) keeps(ctx context.Context, t, s Summary) (bool, error) {
	switch full := f.filter == nil; {
	case full && t.Damaged != s.Damaged:
		return s.Damaged, nil
	case full && HeadersDiffer(&t, &s, max(f.target.horizon, f.source.horizon)):
		return false, nil
	}
	return f.same(ctx, t, s)
}

// continues reports whether the source has end, the target's last transaction, and returns the tid of
// its next one, or 0. That is the usual case, and fingerprints show it without moving any records.
func (f *forkSearch) continues(ctx context.Context, end storage.TID) (next storage.TID, ok bool, err error) {
	own, err := fromTarget(firstTIDs(ctx, f.target.Storage, end, storage.MaxTID, 2))
	if err != nil || len(own) != 1 || own[0] != end { // if tids step back, the target has later tids than end
		return 0, false, err
	}
	other, err := firstTIDs(ctx, f.source.Storage, end, f.through, 2)
	if err != nil || len(other) == 0 || other[0] != end {
		return 0, false, err
	}
	t, err := fromTarget(FingerprintAt(ctx, f.target.Storage, end))
	if err != nil || t == nil {
		return 0, false, err
	}
	s, err := FingerprintAt(ctx, f.source.Storage, end)
	if len(other) > 1 {
		next = other[1]
	}
	return next, s != nil && s.Digest == t.Digest, err
}

// from reads both logs side by side, starting at a tid, until they diverge.
func (f *forkSearch) from(ctx context.Context, from storage.TID) (fork Fork, err error) {
	targets := NewCursor(ctx, f.target.Iterate(ctx, from, storage.MaxTID), f.filter)
	defer targets.Close()
	nextTarget := func() (Summary, bool, error) {
		t, ok, err := targets.Next()
		t, err = fromTarget(t, err)
		return t, ok, err
	}
	t, okT, err := nextTarget()
	if err != nil {
		return fork, err
	}
	sources := NewCursor(ctx, f.source.Iterate(ctx, from, f.through), f.filter)
	defer sources.Close()
	s, okS, err := sources.Next()
	task, first := progress.Start(ctx, "comparing the logs of two backends"), t.TID
	defer task.End()
	for err == nil {
		if okT && f.end > first { // tids are times, so this assumes a steady rate of commits
			task.Report(float64(t.TID-first) / float64(f.end-first))
		}
		inTarget, inSource := okT && (!okS || t.TID <= s.TID), okS && (!okT || s.TID <= t.TID)
		var matches bool
		switch {
		case inTarget && inSource:
			if matches, err = f.keeps(ctx, t, s); matches {
				fork.Last, fork.Shared = t.TID, t.TID
				for _, oid := range t.lostBlobs { // list a blob even if the source lacks it too: a third replica may have it
					fork.LostBlobs = append(fork.LostBlobs, BlobID{oid, t.TID})
				}
				for _, oid := range t.opaque {
					if _, hasBlob := s.Blobs[oid]; hasBlob {
						fork.LostBlobs = append(fork.LostBlobs, BlobID{oid, t.TID})
					}
				}
			}
		case inTarget && t.TID <= f.known:
			if matches, err = f.source.mayHaveRemoved(ctx, t); matches {
				fork.Last = t.TID
			}
		case inSource && okT:
			matches, err = fromTarget(f.target.mayHaveRemoved(ctx, s))
		}
		if !matches || err != nil {
			break
		}
		if inTarget {
			t, okT, err = nextTarget()
		}
		if inSource && err == nil {
			s, okS, err = sources.Next()
		}
	}
	if err != nil {
		return fork, err
	}
	switch {
	case okT && (!okS || t.TID <= s.TID):
		fork.First = t.TID
	case okS:
		fork.First = s.TID
	}
	for ; okT && err == nil; t, okT, err = nextTarget() {
		fork.Extra++
	}
	return fork, err
}
