package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/backoff"
	"github.com/zeoraid/raidstorage/internal/compare"
)

// Force: an operator says whose log is the log. It counts also where the start would not
// have been refused, so that a backup that was restored in one copy can be made the truth.
// What the others hold beyond it is given up: a recovery cuts it off, and keeps it beside
// their storages. Where that is not enough they get a full resync (recovery_align.go).
//
// It counts once: left in a unit file it must not bring back a copy that has been overtaken
// since. So the record keeps the names (Membership.Forced and Obeyed), whatever others are forced
// later, until a start has none. Where hosts lead by turns a start has none, too, when it is that of
// another host. There the record never forgets, and each host knows whether it was started without
// (Config.ForceAgain).

// restart goes by what the operator forces, or by the record.
func (st *startup) restart(ctx context.Context) error {
	m := st.m
	force := st.force()
	again := st.forceWasApplied(force)
	switch {
	case again:
		m.cfg.Logger.Warn("ignoring Force: already applied at an earlier start; remove it", "force", force,
			"hint", "to apply it again, start once without it, then restore the backup again")
	case st.forgetsForce(): // also if this start is refused: then it may be needed again
		next := m.ledger.current().next(m.now(), "start without Force")
		st.recordForce(&next, nil)
		if err := m.ledger.set(ctx, next); err != nil {
			return err
		}
	case st.appliesForce():
		return st.byForce(ctx, force, nil)
	}
	err := st.byRecord(ctx, force)
	if refused, ok := errors.AsType[*StartError](err); ok && again {
		refused.Hint += fmt.Sprintf("\nForce was ignored because it was already applied to %s at an earlier start: to apply it again, "+
			"first start once without it", strings.Join(force, ", "))
	}
	if !isA[*StartError](err) || len(force) == 0 || again {
		return err
	}
	return st.byForce(ctx, force, err)
}

// force returns the names in Force, sorted, each once.
func (st *startup) force() []string {
	return slices.Compact(slices.Sorted(slices.Values(st.m.cfg.Force)))
}

// forceWasApplied tells whether force was given at an earlier start, and not asked for anew.
func (st *startup) forceWasApplied(force []string) bool {
	record := st.m.ledger.current()
	return len(force) > 0 && !st.m.cfg.ForceAgain && (slices.Equal(force, record.Forced) || hasForce(record.Obeyed, force))
}

// forgetsForce tells whether this start is the one without Force after which the same names count again.
func (st *startup) forgetsForce() bool {
	_, clustered := termOf(st.m.ledger.register)
	record := st.m.ledger.current()
	return len(st.m.cfg.Force) == 0 && !clustered && len(record.Forced)+len(record.Obeyed) > 0
}

// recordForce notes in next what a start has in Force.
func (st *startup) recordForce(next *Membership, force []string) {
	if former := next.Forced; len(former) > 0 && !slices.Equal(former, force) && !hasForce(next.Obeyed, former) {
		next.Obeyed = append(next.Obeyed, former)
	}
	if next.Forced = force; st.forgetsForce() {
		next.Obeyed = nil
	}
}

func hasForce(all [][]string, force []string) bool {
	return slices.ContainsFunc(all, func(names []string) bool { return slices.Equal(names, force) })
}

// appliesForce tells whether Force is obeyed before anything was refused. In a record of an
// earlier version, which did not keep Force, it may be left from long ago: then it may not
// name one that is out.
func (st *startup) appliesForce() bool {
	force := st.force()
	return len(force) > 0 && !st.forceWasApplied(force) &&
		(st.m.ledger.current().Last != nil || !slices.ContainsFunc(force, func(name string) bool { return !slices.Contains(st.m.ledger.current().InSync, name) }))
}

// byRecord is a start that nobody forces.
func (st *startup) byRecord(ctx context.Context, force []string) error {
	var err error
	for range len(st.m.backends) + 1 { // again without those that fail meanwhile
		next := st.m.ledger.current().next(st.m.now(), "start")
		st.recordForce(&next, force)
		if err = st.excludeReplaced(ctx, &next); err == nil {
			err = st.selectLog(ctx, &next)
		}
		if err == nil {
			return st.activate(ctx, next)
		}
		if isA[*StartError](err) || ctx.Err() != nil {
			return err
		}
	}
	return st.refuse(ctx, err)
}

// byForce starts with the backends that Force names. cause is why the start was
// refused without it, nil if it was not.
func (st *startup) byForce(ctx context.Context, force []string, cause error) error {
	next, err := st.forcedRecord(ctx, force)
	if err != nil {
		return err
	}
	st.m.cfg.Logger.Warn("forced start", "trusted", force, "in_sync", st.m.ledger.current().InSync, "epoch", next.Epoch, "err", cause)
	err = st.activate(ctx, next)
	st.m.ledger.forceApplied = err == nil
	return err
}

// forcedRecord returns the record that Force asks for, provided that those backends can be
// reached and are of one log: what a forced start overwrites cannot be had back. Those in
// sync that end with the same transaction, and were packed as far, stay in sync.
func (st *startup) forcedRecord(ctx context.Context, force []string) (Membership, error) {
	m := st.m
	next := m.ledger.current().next(m.now(), fmt.Sprintf("start, forced by the operator to trust %s; previously in sync: %s",
		strings.Join(force, ", "), strings.Join(m.ledger.current().InSync, ", ")))
	for _, b := range m.backends {
		if slices.Contains(force, b.cfg.Name) && !b.snapshot().connected() {
			return next, st.refuse(ctx, fmt.Errorf("cannot open forced backend %s", b.cfg.Name))
		}
	}
	st.promoteForced()
	in, out := st.inspect(ctx, force)
	if len(in) < len(force) {
		return next, st.refuse(ctx, fmt.Errorf("cannot read all forced backends (%s)", strings.Join(force, ", ")))
	}
	keep := slices.MaxFunc(in, func(a, b candidate) int { return cmp.Compare(a.end(), b.end()) })
	for _, c := range in {
		if own, err := st.holdsMore(ctx, c, keep, st.lastOwnTID()); err != nil {
			return next, err
		} else if own {
			return next, st.refuseDiverged(ctx, in)
		}
	}
	horizon, err := st.adoptHistory(ctx, &next, in, keep)
	if err != nil {
		return next, err
	}
	st.recordForce(&next, force)
	next.First, next.Last = nil, nil
	next.Disabled = withoutNames(next.Disabled, force...)
	next.InSync = slices.Clone(force)
	until := max(TIDFromTime(m.now()), m.tids.reserved) // tids may be ahead of the clock
	next.GivenUp = &Tail{After: keep.end(), Through: until}
	next.Overruled = make(map[string]TID)
	for _, b := range m.backends {
		if name := b.cfg.Name; !slices.Contains(force, name) { // what one that is away got until now
			next.Overruled[name] = until
		}
	}
	for _, c := range out {
		next.Overruled[c.name()], m.ledger.seen[c.s.b] = c.end(), c.end()
		if slices.Contains(m.ledger.current().InSync, c.name()) && !c.s.b.identityChanged() && !c.s.b.lacksBlobs(m.ledger.current()) && c.last != nil && keep.last != nil &&
			c.last.TID == keep.last.TID && c.last.Digest == keep.last.Digest && st.sameSize(ctx, c.s, keep.s) {
			if packed, err := st.packedTo(ctx, c); err != nil || packed != horizon {
				continue // it is recovered
			}
			next.Unpacked = withoutNames(next.Unpacked, c.name())
			next.InSync = append(next.InSync, c.name())
			in = append(in, c)
		}
	}
	return next, st.recordLandmarks(ctx, &next, in, keep)
}

// checkDiscarded tells a log that Force has given up: s lacks l, with which the chosen one ended, and has
// transactions from before the choice behind it. That it was packed does not explain this (S13).
func (m Membership) checkDiscarded(ctx context.Context, s Storage, l *Landmark) (reason string, err error) {
	if m.GivenUp == nil || m.GivenUp.After != l.TID {
		return "", nil
	}
	tid, _, err := compare.FirstFrom(ctx, s, l.TID+1, m.GivenUp.Through)
	if tid == 0 || err != nil {
		return "", err
	}
	return fmt.Sprintf("backend is missing the transaction from %s and holds the transaction from %s, which a forced start discarded", formatTime(l.TID), formatTime(tid)), nil
}

// promoteForced makes those that Force names full: an asynchronous copy may be all that
// is left.
func (st *startup) promoteForced() {
	st.m.assumeRoles(func(name string, role MemberRole) Role {
		if slices.Contains(st.m.cfg.Force, name) {
			return RoleFull
		}
		return role.Actual
	})
}

// The membership record also describes the history of the log: how far it was packed, which
// pack is to be finished, which blobs are lost. A forced start may choose a log with another
// history, such as a backup from before the last pack.

// packedTo returns the last packed transaction of c.
func (st *startup) packedTo(ctx context.Context, c candidate) (TID, error) {
	return onWorker(ctx, st.m, "inspect", c.s, func(ctx context.Context) (TID, error) { return compare.PackHorizon(ctx, c.s.timed) })
}

// adoptHistory makes next describe the forced copies, of which keep is the longest, and
// returns how far keep was packed. Finishing an interrupted pack, or packing other backends to
// the old horizon, would destroy the history that the operator has just restored.
func (st *startup) adoptHistory(ctx context.Context, next *Membership, forced []candidate, keep candidate) (TID, error) {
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
func (st *startup) overruleReplicas(ctx context.Context, next *Membership, source *session) error {
	for _, b := range st.m.full() {
		s := b.snapshot().session
		if s == nil || !b.notForced() {
			continue
		}
		c, err := compare.LastCommon(ctx, s.timed, source.timed, MaxTID, false)
		if err != nil {
			return &BackendError{Backend: b.cfg.Name, Op: "compare", Err: err}
		}
		if c.Shared > 0 && (c.Extra > 0 || c.TargetHorizon > c.SourceHorizon) {
			ensureMap(&next.Overruled)
			next.Overruled[b.cfg.Name] = c.End
		}
	}
	return nil
}

// Clients keep caches, and some of them know transactions that Force has given up. ZEO's client refuses a
// server that ends before what it has seen: it would be locked out until somebody else commits, and if all are
// like that then nobody can. So a start that obeys Force makes a transaction that is later than all there ever
// were. What changed since is for the server to say (zeoserver/invalidations.go).

const forcedDescription = "after a forced start: the root object is written again, unchanged"

// needsPostForceCommit tells whether an earlier start has obeyed Force, and that transaction is still to be made.
func (m *Mirror) needsPostForceCommit() bool {
	for _, given := range m.ledger.current().Overruled {
		if given >= m.view.Load().last {
			return true
		}
	}
	return false
}

// commitAfterForce makes that transaction, in the background if it cannot be made now.
func (m *Mirror) commitAfterForce() {
	if !m.renewRoot() {
		m.run(func() {
			attempts := m.newBackoff()
			for m.awaitWriteQuorum() && !m.renewRoot() && attempts.Wait(m.ctx) == nil {
			}
		})
	}
}

// awaitWriteQuorum waits until enough backends are in sync for a commit, and returns false if
// the mirror closes first. A backoff that grew during a long resync would lock clients out
// for minutes after it.
func (m *Mirror) awaitWriteQuorum() bool {
	for len(m.view.Load().sessions) < m.tunables().WriteQuorum {
		if backoff.Sleep(m.ctx, pollInterval) != nil {
			return false
		}
	}
	return true
}

// renewRoot tells whether a later transaction is there now, or is not needed: an empty database has none.
func (m *Mirror) renewRoot() bool {
	if m.committed.Load() > 0 {
		return true
	}
	_, err := m.writeRootAgain(m.ctx, forcedDescription)
	if err != nil && !isA[*NotFoundError](err) && !m.closing() {
		m.cfg.Logger.Warn("clients that saw discarded transactions cannot connect until the next commit", "err", err)
		return false
	}
	return true
}
