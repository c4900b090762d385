package verify

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/zeoraid/raidstorage/internal/mirror/txlink"
	"github.com/zeoraid/raidstorage/storage"
)

// This file has the replicas record sums for the data that was verified (rule Q5).

// maxDisputed is the number of transactions with findings from which the replicas do not count as agreeing.
const maxDisputed = 10_000

// disputes lists the transactions whose findings were not repaired. A blob that every replica has lost does not count,
// nor does one on which only an archive differs.
type disputes struct {
	tids       []uint64
	incomplete bool
}

func (d *disputes) add(f Finding) {
	if !f.Repaired && !f.Lost && f.Kind != ArchiveDiffers {
		d.addTID(f.TID)
	}
}

func (d *disputes) addTID(tid storage.TID) {
	if len(d.tids) < maxDisputed {
		d.tids = append(d.tids, uint64(tid))
	} else {
		d.incomplete = true
	}
}

// disputesOf returns the disputes of the report from which a verification resumes.
func disputesOf(r Report) (d disputes) {
	for _, f := range r.Listed {
		d.add(f)
	}
	unlisted := r.Findings - r.Repaired - r.Archives.Findings - int64(len(d.tids))
	if r.LostBlobs != nil {
		unlisted -= r.LostBlobs.Count * int64(len(r.Backends))
	}
	d.incomplete = d.incomplete || unlisted > 0
	return d
}

// agrees reports whether all of x was compared with another replica, apart from the disputes.
func (v *verification) agrees(x *side) bool {
	complete := func(x *side) bool { return !slices.Contains(v.opts.Missed, x.Name()) }
	return !v.disputes.incomplete && !x.flawed && !x.gaps.inObjects && complete(x) && slices.ContainsFunc(v.active(), func(o *side) bool {
		hasAsMuch := o.horizon <= x.horizon && (o.unpacked || !x.unpacked)
		return o != x && complete(o) && hasAsMuch
	})
}

// adopt has each replica record sums for its verified data. A failure leaves that data as it was, so it is only logged.
func (v *verification) adopt(ctx context.Context) error {
	disputed := slices.Compact(slices.Sorted(slices.Values(v.disputes.tids)))
	cursors := make(map[*side]int64)
	// The replicas take turns, because the rate limit applies to each.
	for sides := v.active(); len(sides) > 0; {
		sides = except(sides, func(x *side) (done bool) {
			keeper := txlink.SumKeeperOf(x.Storage())
			if keeper == nil {
				return true
			}
			// After a resumption, report.Through may be later than what was compared.
			step, err := keeper.Adopt(ctx, txlink.Adoption{
				Through: uint64(v.report.TID), Agreed: v.agrees(x), Blobs: v.opts.Blobs, Except: disputed, Cursor: cursors[x],
				Whole: !v.opts.Resumed && v.report.Unread[x.Name()] == "",
			})
			if err != nil && ctx.Err() == nil && !errors.Is(err, errors.ErrUnsupported) {
				v.mirror.Logger().Warn("cannot record the checksums of verified data", "backend", x.Name(), "err", err)
			}
			cursors[x], v.bytesRead = step.Cursor, v.bytesRead+step.Bytes
			return err != nil || step.Done
		})
		if err := cmp.Or(ctx.Err(), v.throttle(ctx)); err != nil {
			return err
		}
	}
	return nil
}
