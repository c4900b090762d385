package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/disk/olddata"
	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/inventory"
	"github.com/zeoraid/raidstorage/internal/mirror/limits"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

// This file reconciles a recovery's target with its sources where copying is not enough: it aligns
// a target that was packed differently, and rolls back one that has extra transactions.
//
// Logs that were packed to different times can differ and still belong to one database (see package
// compare). Alignment handles these cases:
//
//   - Only the target has an object from before the pack time. It was garbage on the others, and
//     a native target removes it by a pack. The source may be the one that lost it, so the target
//     first confirms that it is garbage (mayDrop). A non-native target would collect what is
//     garbage now, so it keeps the object and stays marked unpacked until the mirror's next pack.
//   - The target lacks an object, which cannot be copied because its revision lies in the past.
//     If it is garbage that an external pack removed, all backends are marked unpacked (rule K7).
//     Otherwise the target is rejected.
//   - The sources removed an object in a pack and have stored it again since, while the target
//     still has its old revisions. A non-native target cannot remove them, and is rejected.

// mustAlign reports whether the target may hold different objects although its log matches.
func (r *recovery) mustAlign() bool {
	m := r.m
	unpacked := slices.Contains(m.ledger.current().Unpacked, r.b.cfg.Name)
	packedDifferently := r.uneven || unpacked || r.found.TargetHorizon != r.found.SourceHorizon
	return !r.aligned && !r.empty && (r.opts.Full || packedDifferently)
}

// staysUnpacked reports whether the recovered target may hold garbage that a pack has removed elsewhere.
// Matching a source that has missed the pack does not make up for having missed it too.
func (r *recovery) staysUnpacked() bool {
	missed := r.empty || slices.Contains(r.record().Unpacked, r.b.cfg.Name)
	return r.unpacked || missed && r.sources.chosen != nil && !r.sources.chosen.even
}

// align makes the target hold the same objects as a source, as of the target's last tid, by packing
// away its extra objects. It returns a *DifferenceError if that is not enough.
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
	if !exact { // it must not remove the last transaction
		through = min(through, r.last-min(r.last, packMargin))
	}
	r.progress(true, func(p *RecoveryProgress) { p.Phase = PhaseAlign })
	garbage, gone, err := r.onlyTarget(ctx, source, horizon)
	if d, ok := errors.AsType[*DifferenceError](err); ok && !even && d.Serial == 0 {
		d.NeedsRollback = false
		d.Hint = "the last pack did not complete on the other backends: pack again, then recover this backend; use the same pack time, " +
			"because a later time removes more history"
	}
	if err != nil {
		r.probeSource(ctx, source, err)
		return err
	}
	keeps := len(garbage) > 0
	if exact && even { // otherwise the source may lack what another backend still has
		if keeps, err = r.mayDrop(ctx, source, garbage, gone, horizon); err != nil {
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
			keeps = true // as with a ZEO server, which could only collect what is garbage now
		default:
			return err
		}
	}
	r.aligned, r.unpacked = true, keeps
	return nil
}

// packTarget packs the target to match the other backends. exact is set for a native target.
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
	if err := packer.Pack(olddata.Repeating(ctx, true), opts); err != nil {
		return fmt.Errorf("pack to %v: %w", horizon, err)
	}
	return nil
}

// onlyTarget returns the objects that only the target has, now or as of horizon. gone is the subset
// that the source lacks now. Any other difference is an error, except for garbage that the target
// has removed.
func (r *recovery) onlyTarget(ctx context.Context, source *session, horizon TID) (garbage, gone []OID, err error) {
	var lacks []OID
	sessions := []*session{r.target, source}
	survey := compare.Survey[*session]{Env: r.m.env(), Then: horizon}
	defer survey.Close()
	err = survey.Walk(ctx, sessions, 0, func(row compare.Row) error {
		oid := row.OID
		var serials []TID
		var err error
		if !row.SameSerials() {
			serials, err = compare.SerialsOf(ctx, sessions, row, r.last+1)
		}
		switch {
		case err != nil:
			return err
		case serials == nil && !row.Same() && !isProvenDamage(ctx, sessions, row.Objects[0].TID): // rule K22
			return r.differs(oid, []TID{row.Objects[0].TID, row.Objects[1].TID})
		case serials == nil || serials[0] == serials[1]:
			came, err := r.cameBack(ctx, sessions, row, horizon)
			if came {
				garbage = append(garbage, oid)
			}
			return err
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

// differs returns the error for an object whose serials on the target and the source differ.
func (r *recovery) differs(oid OID, serials []TID) *DifferenceError {
	e := &DifferenceError{Backend: r.b.cfg.Name, OID: oid, Count: 1, Serial: serials[0], Others: serials[1], Hint: "backend was packed at a different time or is damaged: " + r.resyncHint()}
	e.NeedsRollback = Supports(r.target.storage, reflect.TypeFor[Truncater]())
	if serials[0] == 0 && r.found.TargetHorizon > r.found.SourceHorizon {
		e.Hint = fmt.Sprintf("backend was packed to %v, later than the other backends, and is missing objects that may be in use: %s", r.found.TargetHorizon, r.resyncHint())
	}
	return e
}

// mayLack checks that the target can do without lacks, which the source has. It returns an error if
// one of them may be in use, or if the mirror's last pack succeeded on the target but failed on the
// sources, and so must be repeated.
func (r *recovery) mayLack(ctx context.Context, source *session, lacks []OID) (err error) {
	used := lacks
	if r.sources.chosen.even || slices.Contains(r.m.ledger.current().Unpacked, r.b.cfg.Name) {
		used, err = compare.InUse(ctx, r.m.env(), r.target, r.m.view.Load().sessions, lacks, r.found.TargetHorizon, func(*Record) error { return nil })
	}
	if err != nil || len(used) == 0 {
		return err
	}
	serials, err := compare.SerialsAt(ctx, []*session{r.target, source}, used[0], r.last+1)
	if err != nil {
		return err
	}
	e := r.differs(used[0], serials)
	e.Count = int64(len(used))
	return e
}

// cameBack reports whether an object whose current record the source has too existed as of
// horizon only on the target. That is an error for a non-native target, which cannot remove the old
// revisions.
func (r *recovery) cameBack(ctx context.Context, sessions []*session, row compare.Row, horizon TID) (bool, error) {
	current, theirs := row.Objects[0], row.Objects[1]
	writtenSince := current != nil && current.TID > horizon
	existedOnSource := theirs != nil && theirs.Then == inventory.Present
	if !writtenSince || current.Then == inventory.Absent || existedOnSource {
		return false, nil
	}
	serials, err := compare.SerialsAt(ctx, sessions, current.OID, horizon+1)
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

// sameCount reports whether target and source hold the same number of objects, or cannot count
// them. Garbage collection on one side leaves no other trace.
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

// A recovery removes transactions from its target in five cases only. The storage keeps
// them in a file next to its own (see [storage.Truncater]).
//
//	unacknowledged  commits that were in flight when the target left (V12)
//	covering        an empty transaction that the target has appended too early (compare.Covered)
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

// mayResync reports whether an operator has discarded the target's log and its storage can set the
// log aside.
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
		c.Last, cut = c.Shared, true // what the sources lack was discarded, not packed away
	}
	// A pack has dropped revisions that the sources still have, or that a cut would make current.
	// A damaged target holds the same transactions as the sources, and gets them back.
	packedBeyondFork := c.TargetHorizon > c.Last && !slices.Contains(r.record().Damaged, name)
	overpacked := c.TargetHorizon > c.SourceHorizon || packedBeyondFork
	objectsDiffer := r.differed && !r.resynced
	switch {
	case c.Shared == 0, r.flawed, r.mayResync() && (overpacked || objectsDiffer):
		r.m.cfg.Logger.Warn("full resync: setting the backend's log aside", "backend", name, "last", c.End)
		r.resynced = true
		return compare.Fork{Empty: true, SourceHorizon: c.SourceHorizon}, r.target.storage.TruncateAfter(ctx, 0, c.End)
	case cut:
		r.m.cfg.Logger.Warn("rolling back transactions", "backend", name, "after", c.Last, "first", c.First, "last", c.End, "count", c.Extra)
		c.TargetHorizon = min(c.TargetHorizon, c.Last)
		return c, r.target.storage.TruncateAfter(ctx, c.Last, c.End)
	}
	return c, nil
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
	var covered TID
	if truncates && c.Extra == 1 {
		if covered, err = compare.Covered(ctx, r.target.storage, c.End); err != nil {
			return err
		}
	}
	switch {
	case !ours && (!overruled || !truncates):
		diverged.Hint = fmt.Sprintf("backend ends on %s and has no transaction in common with the other backends: "+
			"it holds a different database, or the common history was packed away; move its files elsewhere and keep them, "+
			"because they may be the only copy, then recover again", formatTime(c.End))
	case !truncates && c.Extra > 0:
		diverged.Hint = fmt.Sprintf("only this backend holds these %d transactions, starting %s, and its storage cannot roll them back: "+
			"move its files elsewhere, keep them while the transactions may be needed, then recover again",
			c.Extra, formatTime(first))
	case !truncates && c.Shared == 0:
		diverged.Hint = fmt.Sprintf("all data on this backend, up to %s, came from this mirror and has since been replaced or packed "+
			"away, so no current data depends on it: move its files elsewhere, then recover again", formatTime(c.End))
	case !truncates && overruled && c.TargetHorizon > c.SourceHorizon:
		diverged.Hint = "backend was packed further than the forced backend and needs a full resync, " +
			"but its storage cannot set its log aside: move its files elsewhere, then recover again"
	case c.Extra == 0 || overruled || r.opts.Rollback || wasInFlight(c, record.Tails[name]):
		return nil
	case covered != 0 && covered == c.Shared:
		if c.End <= r.m.view.Load().last {
			return nil
		}
		diverged.Hint = "backend is only outdated, but has found a transaction id that is later than the last one; " +
			"restart the server once the other backends have found it too; to make them look now, run: " + cmdline.Build("verify")
	case slices.Contains(record.Damaged, name) && c.End <= record.Left[name]:
		diverged.Damaged = true // all that it holds was on the others, too
		diverged.NeedsRollback = true
		diverged.Hint = fmt.Sprintf("verification found damage at that point; recover it with rollback to copy these %d transactions "+
			"again from the other backends and save the old ones next to its storage", c.Extra)
	case r.rewritten:
		diverged.NeedsRollback = true
		diverged.Hint = fmt.Sprintf("%s, and its last %d transactions differ; recover it with rollback to save them next to its storage, "+
			"and copy those of the other backends", rewrittenReason, c.Extra)
	default:
		diverged.NeedsRollback = true
		diverged.Hint = fmt.Sprintf("only this backend holds these %d transactions, starting %s; "+
			"recover it with rollback to remove them and save them next to its storage",
			c.Extra, formatTime(first))
	}
	if record.rewound(c.End, c.TargetHorizon, record.Reached[name]) {
		diverged.Hint += "; if it is a backup that should replace the database, start once with -force " + r.m.forceName(name) + " instead"
	}
	return diverged
}

// wasInFlight reports whether the target's extra transactions can all have been in flight
// when it left (V12). A packed transaction is never cut automatically: the revisions that it
// replaced are gone.
func wasInFlight(c compare.Fork, inFlight Tail) bool {
	fitPipeline := c.Extra <= limits.PipelineDepth
	areInTail := c.First > inFlight.After && c.End <= inFlight.Through
	areUnpacked := c.TargetHorizon <= c.Last
	return c.Shared > 0 && fitPipeline && areInTail && areUnpacked
}

// isReplica reports whether the target holds a copy of this database, even if a pack of the
// sources has left no transaction in common.
func (r *recovery) isReplica(ctx context.Context, c compare.Fork) (bool, error) {
	if c.Shared > 0 {
		return true, nil
	}
	if sessions := r.m.view.Load().sessions; r.rewritten && c.Extra > 0 && len(sessions) > 0 { // a compression changes every transaction
		if sharesEnd, err := sessions[0].hasTID(ctx, c.End); sharesEnd || err != nil {
			return sharesEnd, err
		}
	}
	record := r.record()
	if held := record.Held[r.b.cfg.Name]; held != nil {
		own, err := landmarkAt(ctx, r.target.storage, held.TID)
		if err != nil || own != nil && own.Digest == held.Digest {
			return err == nil, err
		}
	}
	// Nothing proves it for an old backup. An operator's word counts if the target lies
	// entirely in the part of this database's history that was packed away.
	if r.opts.Rollback && record.First != nil && c.End <= c.SourceHorizon {
		reason, err := record.checkSameDatabase(ctx, r.target.storage, c.End)
		return reason == "", err
	}
	return false, nil
}

// mayDrop checks that gone, the objects that only the target has, are garbage. Their absence on the
// source does not prove it: the source may be damaged, or an external pack may have removed too
// much. The target may hold the last copy of a live object (rule K9).
//
// The target determines its garbage as of horizon, or of its own later pack. mayDrop returns a
// *DifferenceError if one of the objects may be in use. If corruption prevents the check, keep is
// true and nothing may be removed. drop is everything that the pack is to remove, including gone.
func (r *recovery) mayDrop(ctx context.Context, source *session, drop, gone []OID, horizon TID) (keep bool, err error) {
	if len(gone) == 0 {
		return false, nil
	}
	garbage, err := compare.Garbage(ctx, r.m.env(), []*session{r.target}, max(horizon, r.found.TargetHorizon))
	if errtype.Is[*CorruptError](err) {
		r.m.cfg.Logger.Warn("garbage detection failed on backend; no objects removed", "backend", r.b.cfg.Name, "err", err,
			"hint", "run zeoraid verify")
		return true, nil
	}
	if err != nil {
		return false, err
	}
	used := compare.Except(gone, garbage)
	needed := len(used) > 0
	if needed && len(drop) > len(gone) {
		// The rest of drop was stored again after the pack, as by an undelete. The search has followed
		// the old revisions of those objects, which are removed too.
		needed, err = objgraph.Needed(loadhint.IgnoreBlobs(ctx), r.target.storage, drop, horizon)
	}
	if !needed {
		return false, err
	}
	serials, err := compare.SerialsAt(ctx, []*session{r.target, source}, used[0], r.last+1)
	if err != nil {
		return false, err
	}
	e := r.differs(used[0], serials)
	e.Count = int64(len(used))
	e.Hint = fmt.Sprintf("%s has lost the object, which may be in use, so nothing was removed from this backend; to continue without the object, %s",
		source.b.cfg.Name, r.resyncHint())
	return false, e
}

// refuseSource switches the recovery to another source, if there is one, when err shows that source
// has lost a live object.
func (r *recovery) refuseSource(source *session, err error) error {
	other := func(s *session) bool { return s != source && r.sources.usable(s) }
	if !errtype.Is[*DifferenceError](err) || !slices.ContainsFunc(r.m.view.Load().sessions, other) {
		return err // the last source stays usable for a full resync
	}
	r.sources.exclude(source)
	r.m.cfg.Logger.Error("resync source is missing a live object; switching source", "backend", source.b.cfg.Name, "err", err,
		"hint", "run zeoraid verify")
	return errSourcesPackedDifferently
}
