package raidstorage

// What a source lacks is not garbage because it lacks it: it may be damaged, or somebody has packed it
// alone, and its server took too much for garbage. If the target dropped the same, an object in use could
// be gone from the last copy that has it (K9).

import (
	"context"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/compare"
)

// mayDrop returns a *DifferenceError if one of these objects, which the target has and the source has
// lost, is in use, or may be. The target tells, as of the horizon, or of its own pack after that. If it cannot, as
// something has changed on its disk, then it is to keep all.
func (r *recovery) mayDrop(ctx context.Context, source *session, gone []OID, horizon TID) (keep bool, err error) {
	if len(gone) == 0 {
		return false, nil
	}
	garbage, err := compare.Garbage(ctx, r.m.env(), []*session{r.target}, max(horizon, r.found.TargetHorizon))
	if isA[*CorruptError](err) {
		r.m.cfg.Logger.Warn("garbage detection failed on backend; no objects removed", "backend", r.b.cfg.Name, "err", err,
			"hint", "run zeoraid verify")
		return true, nil
	}
	if err != nil {
		return false, err
	}
	used := compare.Except(gone, garbage)
	if len(used) == 0 {
		return false, nil
	}
	serials, err := compare.SerialsAt(ctx, r.m.env(), []*session{r.target, source}, used[0], r.last+1)
	if err != nil {
		return false, err
	}
	e := r.differs(used[0], serials)
	e.Count = int64(len(used))
	e.Hint = fmt.Sprintf("%s has lost the object, which may be in use, so nothing was removed from this backend; to continue without the object, %s",
		source.b.cfg.Name, r.resyncHint())
	return false, e
}

// refuseSource has the recovery go on with another source, if there is one, where this one has lost what
// is in use.
func (r *recovery) refuseSource(source *session, err error) error {
	if !isA[*DifferenceError](err) {
		return err
	}
	r.sources.fails(source)
	if !slices.ContainsFunc(r.m.view.Load().sessions, r.sources.usable) {
		return err
	}
	r.m.cfg.Logger.Error("resync source is missing a live object; switching source", "backend", source.b.cfg.Name, "err", err,
		"hint", "run zeoraid verify")
	return errPackedApart
}
