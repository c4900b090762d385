package raidstorage

// The membership record also describes the history of the log: how far it was packed, which
// pack is to be finished, which blobs are lost. A forced start may choose a log with another
// history, such as a backup from before the last pack.

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/compare"
)

// packedTo returns the last packed transaction of c.
func (st *starting) packedTo(ctx context.Context, c copyOf) (TID, error) {
	return onWorker(ctx, st.m, "inspect", c.s, func(ctx context.Context) (TID, error) { return compare.PackHorizon(ctx, c.s.timely) })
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
	next.LostBlobs = publicLostBlobs(next.LostBlobs.internal().Through(keep.end()))
	return horizon, nil
}

// overruleReplicas applies Force to a first start, as when the state directory was lost with
// the database. Without a record, only a transaction in common proves that a backend is a
// replica of source. Other databases are left alone.
func (st *starting) overruleReplicas(ctx context.Context, next *Membership, source *session) error {
	for _, b := range st.m.full() {
		s := b.snapshot().session
		if s == nil || !b.notForced() {
			continue
		}
		c, err := compare.LastCommon(ctx, s.timely, source.timely, MaxTID, false)
		if err != nil {
			return &BackendError{Backend: b.cfg.Name, Op: "compare", Err: err}
		}
		if c.Shared > 0 && (c.Extra > 0 || c.TargetHorizon > c.SourceHorizon) {
			made(&next.Overruled)
			next.Overruled[b.cfg.Name] = c.End
		}
	}
	return nil
}
