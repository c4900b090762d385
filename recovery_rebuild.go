package raidstorage

import (
	"context"
	"fmt"
	"reflect"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
)

// rebuild sets the log of the target aside if it has damage that cannot be repaired in place, so that the recovery
// copies everything again. Unless an operator has asked for a rollback, the source must first prove to have all that
// is intact on the target. That reads the source in full while the target can still repair it.
func (r *recovery) rebuild(ctx context.Context) error {
	if !r.b.needsRebuild() || !Supports(r.target.storage, reflect.TypeFor[Truncater]()) {
		return nil
	}
	end, err := r.target.storage.LastTID(ctx)
	if err != nil || end == 0 {
		return err
	}
	if err := r.checkDiscardable(ctx, end); err != nil {
		return err
	}
	if !r.opts.Rollback {
		damaged := false
		err := r.checkSuperfluous(ctx, end, func(err error) bool { damaged = true; return isUnreadable(err) })
		if err != nil {
			return err
		}
		if !damaged { // an operator has replaced the files, or the sector can be read again
			r.b.forgetFaults()
			return nil
		}
	}
	if err := r.m.resolveInDoubt(ctx); err != nil {
		return err
	}
	if r.confirmed() {
		return fmt.Errorf("backend %s is in sync", r.b.cfg.Name)
	}
	r.m.cfg.Logger.Warn("full resync: setting the backend's log aside", "backend", r.b.cfg.Name, "last", end, "reason", errUnrepairable.Error())
	if err := r.target.storage.TruncateAfter(ctx, 0, end); err != nil {
		return err
	}
	r.resynced = true
	r.b.editChecks(func(c *backendChecks) { c.addIncidentsLocked(rebuildIncidents) })
	return nil
}

// checkDiscardable returns an error unless the log of the target, which ends at end, came from this mirror (rule V2).
func (r *recovery) checkDiscardable(ctx context.Context, end TID) error {
	name, record := r.b.cfg.Name, r.record()
	c, err := r.lastCommon(ctx, false)
	if err == nil {
		if err := r.checkRollback(ctx, c, false); err != nil {
			return err
		}
		return r.warnIfRewound(ctx, c)
	}
	endsAsItLeft := record.Reached[name] <= end && end <= max(record.Left[name], r.b.snapshot().lastTID) && !slices.Contains(record.New, name)
	if errtype.Is[*compare.TargetError](err) && isUnreadable(err) && (endsAsItLeft || r.opts.Rollback) {
		return nil
	}
	return err
}

// checkSuperfluous returns a *DivergedError if the target may have the only intact copy of some data. isDamage
// judges the target's errors.
func (r *recovery) checkSuperfluous(ctx context.Context, end TID, isDamage func(error) bool) error {
	source, err := r.source()
	if err != nil {
		return err
	}
	before, tid, err := compare.FirstBetter(ctx, r.target.storage, source.storage, end, isDamage)
	switch {
	case err != nil && !isUnreadable(err):
		return err
	case err == nil && tid == 0 && !source.b.needsRebuild():
		return nil
	}
	return &DivergedError{Backend: r.b.cfg.Name, Common: before, First: max(before, tid), Damaged: true, NeedsRollback: true,
		Hint: fmt.Sprintf("it has damage that cannot be repaired in place, but may have the only intact copy of data that differs on %s; "+
			"to keep the version of %[1]s, %s", source.Name(), r.resyncHint())}
}
