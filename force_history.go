package raidstorage

// The membership record also describes the history of the log: how far it was packed, which
// pack is to be finished, which blobs are lost. A forced start may choose a log with another
// history, such as a backup from before the last pack.

import (
	"context"
	"slices"
)

// packedTo returns the last packed transaction of c.
func (st *starting) packedTo(ctx context.Context, c copyOf) (TID, error) {
	return onWorker(ctx, st.m, "inspect", c.s, func(ctx context.Context) (TID, error) { return packHorizon(ctx, c.s.timely) })
}

// adoptHistory makes next describe the forced copies, of which keep is the longest, and
// returns how far keep was packed. Finishing an interrupted pack, or packing other backends to
// the old horizon, would destroy the history that the operator has just restored.
func (st *starting) adoptHistory(ctx context.Context, next *Membership, forced []copyOf, keep copyOf) (TID, error) {
	horizon, err := st.packedTo(ctx, keep)
	if err != nil {
		return 0, err
	}
	furthest, even := horizon, true
	for _, c := range forced {
		if c.s == keep.s {
			continue
		}
		other, err := st.packedTo(ctx, c)
		if err != nil {
			return 0, err
		}
		furthest, even = max(furthest, other), even && other == horizon && st.sameSize(ctx, c.s, keep.s)
	}
	next.PackHorizon, next.Unfinished = min(next.PackHorizon, furthest), nil
	if next.PackHorizon == 0 { // there is no pack that a backend can have missed
		next.Unpacked = nil
	}
	for _, c := range forced {
		if next.Unpacked = withoutNames(next.Unpacked, c.name()); !even {
			next.Unpacked = append(next.Unpacked, c.name())
		}
	}
	next.LostBlobs = next.LostBlobs.through(keep.end())
	return horizon, nil
}

// through returns the lost blobs of transactions up to tid, or nil if there are none. If the
// list was truncated before tid, the count stays as an upper bound until the next verification.
func (l *LostBlobs) through(tid TID) *LostBlobs {
	if l == nil || l.Last <= tid {
		return l
	}
	switch n := slices.IndexFunc(l.First, func(b LostBlob) bool { return b.TID > tid }); n {
	case -1:
		return &LostBlobs{Count: l.Count, First: l.First, Last: tid}
	case 0:
		return nil
	default:
		return &LostBlobs{Count: int64(n), First: l.First[:n:n], Last: l.First[n-1].TID}
	}
}

// overruleReplicas applies Force to a first start, as when the state directory was lost with
// the database. Without a record, only a transaction in common proves that a backend is a
// replica of source. Other databases are left alone.
func (st *starting) overruleReplicas(ctx context.Context, next *Membership, source *session) error {
	for _, b := range st.m.full() {
		if b.session == nil || !b.notForced() {
			continue
		}
		c, err := lastCommon(ctx, b.session.timely, source.timely, MaxTID, false)
		if err != nil {
			return &BackendError{Backend: b.cfg.Name, Op: "compare", Err: err}
		}
		if c.shared > 0 && (c.extra > 0 || c.targetHorizon > c.sourceHorizon) {
			made(&next.Overruled)
			next.Overruled[b.cfg.Name] = c.end
		}
	}
	return nil
}
