package verify

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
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
	unsteady   bool // a transaction has differed, if only at its first reading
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

// HasDisputes reports whether r leaves the replicas in disagreement.
func (r Report) HasDisputes() bool {
	d := disputesOf(r)
	return d.incomplete || len(d.tids) > 0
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
	sides := except(v.active(), func(x *side) bool { return native.Of(x.Storage()).Sums == nil })
	steps := make([]sumkeeper.Progress, len(sides))
	// The replicas advance in step, because the rate limit applies to each.
	for slices.ContainsFunc(steps, func(step sumkeeper.Progress) bool { return !step.Done }) {
		var calls sync.WaitGroup
		for i, x := range sides {
			steps[i].Bytes = 0
			if !steps[i].Done {
				calls.Go(func() { steps[i] = v.adoptFrom(ctx, x, steps[i].Cursor, disputed) })
			}
		}
		calls.Wait()
		for _, step := range steps {
			v.bytesRead += step.Bytes
		}
		if err := cmp.Or(ctx.Err(), v.throttle(ctx)); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// adoptFrom makes one step of adopt. It does not change v.
func (v *verification) adoptFrom(ctx context.Context, x *side, cursor int64, disputed []uint64) sumkeeper.Progress {
	// After a resumption, report.Through may be later than what was compared.
	step, err := native.Of(x.Storage()).Sums.AdoptVerified(ctx, sumkeeper.Verification{
		Through: uint64(v.report.TID), Agreed: v.agrees(x), Blobs: v.opts.Blobs, Except: disputed,
		Whole: !v.opts.Resumed && v.report.Unread[x.Name()] == "", Steady: !v.disputes.unsteady,
	}, cursor)
	if err != nil && ctx.Err() == nil && !errors.Is(err, errors.ErrUnsupported) {
		v.mirror.Logger().Warn("cannot record the checksums of verified data", "backend", x.Name(), "err", err)
	}
	step.Done = step.Done || err != nil
	return step
}
