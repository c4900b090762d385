package raidstorage

import (
	"context"
	"fmt"
	"reflect"
	"slices"

	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/deadline"
	"github.com/zeoraid/raidstorage/internal/limits"
	"github.com/zeoraid/raidstorage/internal/verify"
)

// A recovery removes transactions from its target in four cases only. The storage keeps
// them in a file next to its own (see [Truncater]).
//
//	unacknowledged  commits that were in flight when the target left (V12)
//	packed away     the whole log of a known replica, if a pack has replaced all of it
//	overruled       a forced start has chosen another log
//	rollback        an operator asks for it
//
// In the last two cases the target follows the sources at any cost. If truncating its tail
// does not leave a prefix of their log, it gets a full resync: its whole log is set aside
// and copied again (V13).

// record returns the membership record, or an empty one if the target is the replacement of
// a backend's storage: the record describes the old storage.
func (r *recovery) record() *Membership {
	if r.as.place != nil {
		return &Membership{}
	}
	return r.m.ledger.current()
}

// mayResync reports whether an operator has given up the target's log and its storage can
// set the log aside.
func (r *recovery) mayResync() bool {
	return (r.opts.Rollback || r.overruled) && Supports(r.target.storage, reflect.TypeFor[Truncater]())
}

// resyncHint advises an operator how to get a full resync of the target.
func (r *recovery) resyncHint() string {
	if Supports(r.target.storage, reflect.TypeFor[Truncater]()) {
		return "recover it with rollback for a full resync, which saves its old log next to its storage"
	}
	return "replace it with an empty storage and recover it" + verify.KeepOldHint
}

// rollback makes the target's log a prefix of the sources' log, or returns a *DivergedError
// if that would remove more than is allowed. It returns what the logs have in common afterwards.
func (r *recovery) rollback(ctx context.Context, c compare.Fork) (compare.Fork, error) {
	if c.Last == 0 && c.Extra == 0 { // the target has no transactions
		return c, nil
	}
	name := r.b.cfg.Name
	overruled := c.End <= r.record().Overruled[name]
	if err := r.checkRollback(ctx, c, overruled); err != nil {
		return c, err
	}
	r.overruled = r.overruled || overruled
	cut := c.Extra > 0
	if overruled && r.mayResync() && c.Shared < c.Last {
		c.Last, cut = c.Shared, true // what the sources lack was given up, not packed away
	}
	// A pack has dropped revisions that the sources still have, or that a cut would make current.
	// A damaged target holds the same transactions as the sources, and gets them back.
	overpacked := c.TargetHorizon > c.SourceHorizon || c.TargetHorizon > c.Last && !slices.Contains(r.record().Damaged, name)
	switch {
	case c.Shared == 0, r.mayResync() && (overpacked || r.differed && !r.resynced):
		r.m.cfg.Logger.Warn("full resync: setting the backend's log aside", "backend", name, "last", c.End)
		r.resynced = true
		return compare.Fork{Empty: true, SourceHorizon: c.SourceHorizon}, r.truncate(ctx, 0, c.End)
	case cut:
		r.m.cfg.Logger.Warn("rolling back transactions", "backend", name, "after", c.Last, "first", c.First, "last", c.End, "count", c.Extra)
		c.TargetHorizon = min(c.TargetHorizon, c.Last)
		return c, r.truncate(ctx, c.Last, c.End)
	}
	return c, nil
}

// truncate removes the target's transactions after tid, provided that its log still ends at end.
func (r *recovery) truncate(ctx context.Context, tid, end TID) error {
	truncater, err := Can[Truncater](r.target.storage)
	if err != nil {
		return err
	}
	// The storage copies what it removes, which may be as much as a pack writes.
	err = deadline.Do(ctx, r.m.detached(r.m.tuned().Timeouts.Pack), func(ctx context.Context) error {
		return truncater.TruncateAfter(ctx, tid, end)
	})
	return err
}

// checkRollback returns a *DivergedError if the target holds transactions that the recovery
// must not remove, or cannot.
func (r *recovery) checkRollback(ctx context.Context, c compare.Fork, overruled bool) error {
	name, record, first := r.b.cfg.Name, r.record(), c.First
	if c.Extra == 0 {
		first = c.Last
	}
	diverged := &DivergedError{Backend: name, Common: c.Shared, First: first}
	ours, err := r.isReplica(ctx, c)
	if err != nil {
		return err
	}
	truncates := Supports(r.target.storage, reflect.TypeFor[Truncater]())
	switch {
	case !ours && (!overruled || !truncates):
		diverged.Hint = fmt.Sprintf("backend ends on %s and has no transaction in common with the other backends: "+
			"it holds a different database, or the common history was packed away; move its files elsewhere and keep them, "+
			"because they may be the only copy, then recover again", when(c.End))
	case !truncates && c.Extra > 0:
		diverged.Hint = fmt.Sprintf("only this backend holds these %d transactions, starting %s, and its storage cannot roll them back: "+
			"move its files elsewhere, keep them while the transactions may be needed, then recover again",
			c.Extra, when(first))
	case !truncates && c.Shared == 0:
		diverged.Hint = fmt.Sprintf("all data on this backend, up to %s, came from this mirror and has since been replaced or packed "+
			"away, so no current data depends on it: move its files elsewhere, then recover again", when(c.End))
	case !truncates && overruled && c.TargetHorizon > c.SourceHorizon:
		diverged.Hint = "backend was packed further than the forced backend and needs a full resync, " +
			"but its storage cannot set its log aside: move its files elsewhere, then recover again"
	case c.Extra == 0 || overruled || r.opts.Rollback || wasInFlight(c, record.Tails[name]):
		return nil
	case slices.Contains(record.Damaged, name) && c.End <= record.Left[name]:
		diverged.Damaged = true // all that it holds was on the others, too
		diverged.Hint = fmt.Sprintf("verification found damage at that point; recover it with rollback to copy these %d transactions "+
			"again from the other backends and save the old ones next to its storage", c.Extra)
	default:
		diverged.Hint = fmt.Sprintf("only this backend holds these %d transactions, starting %s; "+
			"recover it with rollback to remove them and save them next to its storage",
			c.Extra, when(first))
	}
	if record.rewound(c.End, c.TargetHorizon, record.Reached[name]) {
		diverged.Hint += "; if it is a backup that should replace the database, start once with -force " + name + " instead"
	}
	return diverged
}

// wasInFlight reports whether the target's extra transactions can all have been in flight
// when it left (V12). A packed transaction is never cut automatically: the revisions that it
// replaced are gone.
func wasInFlight(c compare.Fork, inFlight Tail) bool {
	return c.Shared > 0 && c.Extra <= limits.PipelineDepth && c.First > inFlight.After && c.End <= inFlight.Through && c.TargetHorizon <= c.Last
}

// isReplica reports whether the target holds a copy of this database, even if a pack of the
// sources has left no transaction in common.
func (r *recovery) isReplica(ctx context.Context, c compare.Fork) (bool, error) {
	if c.Shared > 0 {
		return true, nil
	}
	record := r.record()
	if held := record.Held[r.b.cfg.Name]; held != nil {
		own, err := landmarkAt(ctx, r.target.timely, held.TID)
		if err != nil || own != nil && own.Digest == held.Digest {
			return err == nil, err
		}
	}
	// Nothing proves it for an old backup. An operator's word counts if the target lies
	// entirely in the part of this database's history that was packed away.
	if r.opts.Rollback && record.First != nil && c.End <= c.SourceHorizon {
		reason, err := record.another(ctx, r.target.timely, c.End)
		return reason == "", err
	}
	return false, nil
}
