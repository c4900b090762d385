package raidstorage

// A recovery of a backend that was packed to another time than the others: their logs may
// differ and still be of one database (package compare).
//
// Objects that only the target has, from before the pack time, were garbage to the
// others: the target drops them by a pack that is told to. One that cannot be told
// keeps them, and stays marked as unpacked, until the next pack of the mirror: its own
// collection would go by what is garbage now. An object that the target lacks cannot be
// given to it, as its revision lies in the past. If it is garbage, which somebody has dropped
// by a pack of the target alone, that does no harm (K7): all are marked as unpacked. Else the
// target is refused.
//
// The source may be the one that has lost something. So the target is asked whether it is garbage
// indeed, before it drops it (recovery_kept.go).
//
// So is one that cannot be told, and holds an object as of the pack time that the others
// had not any more then, but have again: the deletion was packed away, and what brought
// the object back was copied. Its current revision is right, and its old ones are not.

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/verify"
)

// mustAlign tells whether the target may hold other objects than the rest, although
// its log fits.
func (r *recovery) mustAlign() bool {
	m := r.m
	unpacked := slices.Contains(m.ledger.current().Unpacked, r.b.cfg.Name)
	return !r.aligned && !r.empty && (r.opts.Full || r.uneven || unpacked || r.found.TargetHorizon != r.found.SourceHorizon)
}

// align makes the target hold the same objects as a source, as of the target's end:
// it drops by a pack what only it has. *DifferenceError if that does not do.
func (r *recovery) align(ctx context.Context) error {
	source, err := r.source()
	if err != nil {
		return err
	}
	even := r.sources.chosen.even
	m := r.m
	horizon := max(r.found.SourceHorizon, m.ledger.current().PackHorizon)
	horizon = min(horizon, r.last)
	exact, through := native(r.target), horizon
	if !exact { // it must not drop the last transaction
		through = min(through, r.last-min(r.last, packMargin))
	}
	r.progress(true, func(p *RecoveryProgress) { p.Phase = PhaseAlign })
	garbage, gone, err := r.onlyTarget(ctx, source, horizon)
	if d, ok := errors.AsType[*DifferenceError](err); ok && !even && d.Serial == 0 {
		d.Hint = "the last pack did not complete on the other backends: pack again, then recover this backend; use the same pack time, " +
			"because a later time removes more history"
	}
	if err != nil {
		r.doubtSource(ctx, source)
		return err
	}
	keeps := len(garbage) > 0
	if exact && even { // else the source may lack what another one still has
		if keeps, err = r.mayDrop(ctx, source, gone, horizon); err != nil {
			return r.refuseSource(source, err)
		}
	}
	if !exact || !even || keeps {
		garbage = nil
	}
	if len(garbage) > 0 || r.found.TargetHorizon < through {
		switch err := r.packTarget(ctx, exact, through, garbage); {
		case err == nil:
			r.found.TargetHorizon = through
		case !exact && errors.Is(err, errors.ErrUnsupported):
			keeps = true // such as a ZEO server, which would collect garbage by what is garbage now
		default:
			return err
		}
	}
	r.aligned, r.unpacked = true, keeps
	return nil
}

// packTarget packs the target as the others were.
func (r *recovery) packTarget(ctx context.Context, exact bool, horizon TID, garbage []OID) error {
	packer, err := Can[Packer](r.target.storage)
	if err != nil {
		return fmt.Errorf("cannot pack this backend to %v to match the other backends: %w", horizon, err)
	}
	opts := PackOptions{Through: horizon}
	if exact {
		opts.Decided, opts.Garbage = true, garbage
	}
	r.m.cfg.Logger.Info("packing backend to match the other backends", "backend", r.b.cfg.Name, "tid", horizon, "garbage", len(garbage))
	if err := packer.Pack(ctx, opts); err != nil {
		return fmt.Errorf("pack to %v: %w", horizon, err)
	}
	return nil
}

// onlyTarget returns the objects that the target has and the source has not, now or as of
// the horizon, and those of them that are gone now. Any other difference is an error, but for
// garbage that the target has dropped.
func (r *recovery) onlyTarget(ctx context.Context, source *session, horizon TID) (garbage, gone []OID, err error) {
	var lacks []OID
	sessions := []*session{r.target, source}
	err = compare.WalkCurrent(ctx, r.m.env(), sessions, 0, func(oid OID, records []*Record) error {
		if compare.SameSerials(records) {
			came, err := r.cameBack(ctx, sessions, records[0], horizon)
			if came {
				garbage = append(garbage, oid)
			}
			return err
		}
		serials, err := compare.SerialsAt(ctx, r.m.env(), sessions, oid, r.last+1)
		switch {
		case err != nil:
			return err
		case serials[0] == serials[1]:
		case serials[1] == 0 && serials[0] <= horizon:
			garbage, gone = append(garbage, oid), append(gone, oid)
		case serials[0] == 0 && serials[1] <= r.found.TargetHorizon:
			lacks = append(lacks, oid)
		default:
			return r.differs(oid, serials)
		}
		return nil
	})
	if err == nil {
		err = r.mayLack(ctx, source, lacks)
	}
	r.collected = len(lacks) > 0
	return garbage, gone, err
}

// differs is the error for an object of which target and source have these revisions.
func (r *recovery) differs(oid OID, serials []TID) *DifferenceError {
	e := &DifferenceError{Backend: r.b.cfg.Name, OID: oid, Count: 1, Serial: serials[0], Others: serials[1], Hint: "backend was packed at a different time or is damaged: " + r.resyncHint()}
	if serials[0] == 0 && r.found.TargetHorizon > r.found.SourceHorizon {
		e.Hint = fmt.Sprintf("backend was packed to %v, later than the other backends, and is missing objects that may be in use: %s", r.found.TargetHorizon, r.resyncHint())
	}
	return e
}

// mayLack returns an error if one of these objects, which the source has, is in use, or may be;
// or if the mirror has dropped them on the target, and its pack has failed on the others: that
// is to be made again.
func (r *recovery) mayLack(ctx context.Context, source *session, lacks []OID) (err error) {
	used := lacks
	if r.sources.chosen.even || slices.Contains(r.m.ledger.current().Unpacked, r.b.cfg.Name) {
		used, err = compare.InUse(ctx, r.m.env(), r.target, r.m.view.Load().sessions, lacks, r.found.TargetHorizon, func(*Record) error { return nil })
	}
	if err != nil || len(used) == 0 {
		return err
	}
	serials, err := compare.SerialsAt(ctx, r.m.env(), []*session{r.target, source}, used[0], r.last+1)
	if err != nil {
		return err
	}
	e := r.differs(used[0], serials)
	e.Count = int64(len(used))
	return e
}

// cameBack tells whether an object of which target and source have the same current
// record was not there for the source as of the horizon, and was for the target. It is an
// error for a target that cannot be told to drop what it had.
func (r *recovery) cameBack(ctx context.Context, sessions []*session, current *Record, horizon TID) (bool, error) {
	if current.TID <= horizon {
		return false, nil
	}
	serials, err := compare.SerialsAt(ctx, r.m.env(), sessions, current.OID, horizon+1)
	if err != nil || serials[0] == 0 || serials[1] != 0 {
		return false, err
	}
	if !native(r.target) {
		return false, &DifferenceError{Backend: r.b.cfg.Name, OID: current.OID, Count: 1, Serial: serials[0],
			Hint: "the other backends removed the object in a pack and have stored it again since: " +
				"replace this backend with an empty storage and recover it" + verify.KeepOldHint}
	}
	return true, nil
}

// sameCount compares how many objects target and source have, as far as they know: a
// pack that collected garbage on one side only leaves no other trace.
func (r *recovery) sameCount(ctx context.Context) (bool, error) {
	source, err := r.source()
	if err != nil {
		return false, err
	}
	var counts [2]int64
	for i, s := range []*session{r.target, source} {
		sizer, err := Can[Sizer](s.storage)
		if err != nil {
			return true, nil
		}
		counts[i], err = onWorker(ctx, r.m, "size", s, func(ctx context.Context) (int64, error) {
			n, _, err := sizer.Size(ctx)
			return n, err
		})
		if err != nil {
			return false, err
		}
	}
	return counts[0] == counts[1], nil
}
