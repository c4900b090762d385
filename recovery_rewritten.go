package raidstorage

import (
	"context"
	"fmt"
	"reflect"
	"slices"

	"github.com/zeoraid/raidstorage/internal/mirror/compare"
)

// stillNeeded returns errNotNeeded if the target is a spare whose claimed backend has returned or
// is to stay out of service.
func (r *recovery) stillNeeded() error {
	if r.as.instead == nil {
		return nil
	}
	return r.b.checkClaim(r.as.instead)
}

// checkRewritten compares the target whole up to the fork c, if it or the mirror's log was rewritten. If they differ, the
// target needs a full resync, which only an operator can allow.
func (r *recovery) checkRewritten(ctx context.Context, c compare.Fork) (err error) {
	if r.rewritten, err = r.target.isRewritten(ctx); err != nil || c.Shared == 0 || r.flawed {
		return err
	}
	if !r.rewritten && !slices.Contains(r.record().Uncompared, r.b.cfg.Name) {
		return nil
	}
	overruled := c.End <= r.record().Overruled[r.b.cfg.Name]
	if err := r.checkRollback(ctx, c, overruled); err != nil { // it says what a rollback would remove
		return err
	}
	truncates := Supports(r.target.storage, reflect.TypeFor[Truncater]())
	mayResync := truncates && (r.opts.Rollback || overruled)
	if mayResync && c.TargetHorizon > c.SourceHorizon { // it gets a full resync in any case
		return nil
	}
	source, err := r.source()
	if err != nil {
		return err
	}
	d, err := r.target.compareWhole(ctx, source, c.Last)
	if isUnreadable(err) && compare.Blames(err, r.target.Name()) {
		d, err = &compare.Difference{First: c.Shared, What: err.Error()}, nil
	}
	if d == nil || err != nil {
		return err
	}
	if r.flawed = mayResync; r.flawed {
		return nil
	}
	e := &DivergedError{Backend: r.b.cfg.Name, First: d.First, NeedsRollback: truncates}
	for tid := range compare.Backward(ctx, source.storage, d.First-1) { // after an error, the message lacks it
		e.Common = tid
		break
	}
	e.Hint = fmt.Sprintf("%s, and %s; %s", rewrittenReason, d.What, r.resyncHint())
	if !r.rewritten {
		e.Hint = fmt.Sprintf("another program has rewritten the log of the mirror, and %s, so this backend may have the only copy of some data; "+
			"to keep the mirror's version, %s", d.What, r.resyncHint())
	}
	return e
}
