package raidstorage

// An alignment makes a target hold the same objects as a source whose log it shares, by packing away its extra
// objects. A recovery aligns its target before the join. A follower is aligned after a pack that it has missed.
//
// Logs that were packed to different times can differ and still belong to one database (see package
// compare). An alignment handles these cases:
//
//   - Only the target has an object from before the pack time. It was garbage on the other backends, and
//     a native target removes it by a pack. But the source may have lost a live object, so the target
//     first confirms that the object is garbage (rule K9). A non-native target would collect what is
//     garbage now, so it keeps the object and stays marked unpacked until the mirror's next pack.
//   - The target lacks an object, which cannot be copied because its revision lies in the past.
//     If it is garbage that an external pack removed, all backends are marked unpacked (rule K7).
//     Otherwise the target is rejected.
//   - The sources removed an object in a pack and have stored it again since, while the target
//     still has its old revisions. A non-native target cannot remove them, and is rejected.

import (
	"context"
	"errors"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/disk/olddata"
	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/storage"
)

// alignment describes one alignment, which is [alignment.Compare] followed by [alignment.Pack].
type alignment struct {
	Env            compare.Env
	Target, Source *session
	Serving        func() []*session // returns the in-sync backends
	// IsProvenDamage reports whether checksums explain why replicas differ in a transaction (rule K22).
	IsProvenDamage func(context.Context, []*session, TID) bool

	Last          TID // the end of the target's log, as of which the objects are compared
	Horizon       TID // the time to which the others were packed
	TargetHorizon TID // the target's last packed transaction
	// Native means that the target removes exactly the objects that it is given. A non-native target is packed
	// no closer to Last than Margin, because its pack must not remove the last transaction.
	Native bool
	Margin TID

	TargetUnpacked, SourceUnpacked bool // the target, or the source, has missed the mirror's last pack
}

// surplus is the result of the comparison.
type surplus struct {
	garbage   []OID // the objects that only the target has, now or as of the horizon
	gone      []OID // the part of garbage that the source lacks now
	collected bool  // the target has removed garbage that the source still has
}

// alignedTarget is the result of [alignment.Pack].
type alignedTarget struct {
	Horizon   TID  // its last packed transaction
	Keeps     bool // it may still have garbage that the others have removed
	Collected bool // it has removed garbage that the source still has
}

// alignError is the error for objects that no pack of the target can make equal.
type alignError struct {
	Cause          alignCause
	OID            OID // the first object that differs
	Count          int64
	Serial, Others TID // its revision on the target and on the source, or 0
}

func (d *alignError) Error() string { return fmt.Sprintf("object %v differs between backends", d.OID) }

// alignCause is what is known about the origin of an [alignError].
type alignCause int

const (
	causeUnknown      alignCause = iota // another pack time, or damage
	causeStoredAgain                    // the others have removed the object in a pack, and have stored it again since
	causeLostBySource                   // the source lacks the object, which may be in use
)

func objectDiffers(oid OID, serials []TID) *alignError {
	return &alignError{OID: oid, Count: 1, Serial: serials[0], Others: serials[1]}
}

func (a *alignment) both() []*session { return []*session{a.Target, a.Source} }

// Compare finds the objects that only the target has. Any other difference is an [*alignError], except for
// garbage that the target has removed.
func (a *alignment) Compare(ctx context.Context) (s surplus, err error) {
	var lacks []OID
	both := a.both()
	survey := compare.Survey[*session]{Env: a.Env, Then: a.Horizon}
	defer survey.Close()
	err = survey.Walk(ctx, both, 0, func(row compare.Row) error {
		oid := row.OID
		var serials []TID // on the target and on the source; nil if the row shows equal serials
		var err error
		if !row.SameSerials() {
			serials, err = compare.SerialsOf(ctx, both, row, a.Last+1)
		}
		switch {
		case err != nil:
			return err
		case serials == nil && !row.Same() && !a.IsProvenDamage(ctx, both, row.Objects[0].TID):
			return objectDiffers(oid, []TID{row.Objects[0].TID, row.Objects[1].TID})
		case serials == nil || serials[0] == serials[1]:
			storedAgain, err := a.wasStoredAgain(ctx, row)
			if storedAgain {
				s.garbage = append(s.garbage, oid)
			}
			return err
		case serials[1] == 0 && serials[0] <= a.Horizon: // only the target has the object, from before the pack time
			s.garbage = append(s.garbage, oid)
			s.gone = append(s.gone, oid)
		case serials[0] == 0 && serials[1] <= a.TargetHorizon: // only the source has it, from before the target's pack
			lacks = append(lacks, oid)
		default:
			return objectDiffers(oid, serials)
		}
		return nil
	})
	if err == nil {
		err = a.checkMayLack(ctx, lacks)
	}
	s.collected = len(lacks) > 0
	return s, err
}

// wasStoredAgain reports whether the source has removed an object in a pack, and has stored it again since: both have
// the same current record, but as of the horizon only the target has the object. That is an error for a
// non-native target, which cannot remove the old revisions.
func (a *alignment) wasStoredAgain(ctx context.Context, row compare.Row) (bool, error) {
	current, theirs := row.Objects[0], row.Objects[1]
	writtenSince := current != nil && current.TID > a.Horizon
	existedOnSource := theirs != nil && theirs.Then == inventory.Present
	if !writtenSince || current.Then == inventory.Absent || existedOnSource {
		return false, nil
	}
	serials, err := compare.SerialsAt(ctx, a.both(), current.OID, a.Horizon+1)
	if err != nil {
		return false, err
	}
	existedOnlyOnTarget := serials[0] != 0 && serials[1] == 0
	if !existedOnlyOnTarget {
		return false, nil
	}
	if !a.Native {
		return false, &alignError{Cause: causeStoredAgain, OID: current.OID, Count: 1, Serial: serials[0]}
	}
	return true, nil
}

// checkMayLack checks that the target can do without the objects in lacks, which only the source has. It returns
// an error if one of them may be in use, or if the mirror's last pack succeeded on the target but failed on the
// sources. That pack must then be repeated.
func (a *alignment) checkMayLack(ctx context.Context, lacks []OID) (err error) {
	used := lacks
	if !a.SourceUnpacked || a.TargetUnpacked {
		used, err = compare.InUse(ctx, a.Env, a.Target, a.Serving(), lacks, a.TargetHorizon, func(*Record) error { return nil })
	}
	if err != nil || len(used) == 0 {
		return err
	}
	return a.inUseError(ctx, used, causeUnknown)
}

// inUseError returns the error for objects that only one side has.
func (a *alignment) inUseError(ctx context.Context, used []OID, cause alignCause) error {
	serials, err := compare.SerialsAt(ctx, a.both(), used[0], a.Last+1)
	if err != nil {
		return err
	}
	d := objectDiffers(used[0], serials)
	d.Cause, d.Count = cause, int64(len(used))
	return d
}

// Pack packs the target to the horizon, and removes as much of s as is safe.
func (a *alignment) Pack(ctx context.Context, s surplus) (r alignedTarget, err error) {
	r = alignedTarget{Horizon: a.TargetHorizon, Keeps: len(s.garbage) > 0, Collected: s.collected}
	var garbage []OID
	if a.Native && !a.SourceUnpacked { // otherwise the source may lack what another backend still has
		if r.Keeps, err = a.mustKeep(ctx, s); err != nil {
			return r, err
		}
		if !r.Keeps {
			garbage = s.garbage
		}
	}
	through := a.Horizon
	if !a.Native {
		through = min(through, a.Last-min(a.Last, a.Margin))
	}
	if len(garbage) == 0 && a.TargetHorizon >= through {
		return r, nil
	}
	switch err := a.packTarget(ctx, through, garbage); {
	case err == nil:
		r.Horizon = through
	case !a.Native && errors.Is(err, errors.ErrUnsupported):
		r.Keeps = true // as with a ZEO server, which could only collect what is garbage now
	default:
		return r, err
	}
	return r, nil
}

// mustKeep checks that the objects that only the target has are garbage. Their absence on the
// source does not prove it: the source may be damaged, or an external pack may have removed too
// much. The target may hold the last copy of a live object (rule K9).
//
// The target determines its garbage as of the horizon, or of its own later pack. mustKeep returns a
// *alignError if one of the objects may be in use. If corruption prevents the check, it returns true.
func (a *alignment) mustKeep(ctx context.Context, s surplus) (bool, error) {
	if len(s.gone) == 0 {
		return false, nil
	}
	garbage, err := compare.Garbage(ctx, a.Env, []*session{a.Target}, max(a.Horizon, a.TargetHorizon))
	if errtype.Is[*CorruptError](err) {
		a.Env.Logger().Warn("garbage detection failed on backend; no objects removed", "backend", a.Target.Name(), "err", err,
			"hint", "run zeoraid verify")
		return true, nil
	}
	if err != nil {
		return false, err
	}
	used := compare.Except(s.gone, garbage)
	needed := len(used) > 0
	if needed && len(s.garbage) > len(s.gone) {
		// The rest was stored again after the pack, as by an undelete. The search has followed
		// the old revisions of those objects, which are removed too.
		needed, err = objgraph.Needed(loadhint.IgnoreBlobs(ctx), a.Target.Storage(), s.garbage, a.Horizon)
	}
	if !needed {
		return false, err
	}
	return false, a.inUseError(ctx, used, causeLostBySource)
}

func (a *alignment) packTarget(ctx context.Context, through TID, garbage []OID) error {
	packer, err := storage.Can[Packer](a.Target.Storage())
	if err != nil {
		return fmt.Errorf("cannot pack this backend to %v to match the other backends: %w", through, err)
	}
	a.Env.Logger().Info("packing backend to match the other backends", "backend", a.Target.Name(), "tid", through, "garbage", len(garbage))
	opts := PackOptions{Through: through, Decided: a.Native, Garbage: garbage}
	if err := packer.Pack(olddata.Repeating(ctx, true), opts); err != nil {
		return fmt.Errorf("pack to %v: %w", through, err)
	}
	return nil
}
