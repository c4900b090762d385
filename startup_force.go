package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/mirror/allocate"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/removals"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// Config.Force lets an operator choose the authoritative log. It applies even if startup would
// otherwise succeed, so that a backup restored to one backend can replace the database.
// Transactions that only other backends hold are discarded: their recovery truncates them and saves
// them next to the storage, or performs a full resync if that is not enough (roster.Judge).
//
// Force applies only once, so that a flag left in a unit file cannot bring back an outdated
// replica. The record keeps all names that were forced (Membership.Forced and Obeyed) until a start
// without Force. In a cluster, every other host starts without Force, so the record keeps them
// forever, and each host decides whether its request is new (Config.ForceAgain).

// restart starts a mirror that has a membership record, by Force if that applies.
func (st *startup) restart(ctx context.Context) error {
	m := st.m
	force := st.force()
	again := st.forceWasApplied(force)
	switch {
	case again:
		m.cfg.Logger.Warn("ignoring Force: already applied at an earlier start; remove it", "force", force,
			"hint", "to apply it again, start once without it, then restore the backup again")
	case st.forgetsForce(): // even if this start is refused, because Force may then be needed again
		next := m.ledger.next("start without Force")
		st.recordForce(next, nil)
		if err := m.ledger.store(ctx, next); err != nil {
			return err
		}
	case st.appliesForce():
		return st.byForce(ctx, force, nil)
	}
	err := st.byRecord(ctx, force)
	if refused, ok := errors.AsType[*StartError](err); ok && again {
		refused.Hint += fmt.Sprintf("\nForce was ignored because it was already applied to %s at an earlier start: to apply it again, "+
			"first start once without it, even if that start is refused", strings.Join(force, ", "))
	}
	if !errtype.Is[*StartError](err) || len(force) == 0 || again {
		return err
	}
	return st.byForce(ctx, force, err)
}

// force returns the names in Force, sorted and without duplicates.
func (st *startup) force() []string {
	return slices.Compact(slices.Sorted(slices.Values(st.m.cfg.Force)))
}

// forceName returns the argument of -force that selects the named backend of this mirror alone. A bare
// name would also select the backends of that name in a server's other mirrors (rule O6).
func (m *Mirror) forceName(backend string) string {
	if m.cfg.named {
		backend = m.cfg.Name + "/" + backend
	}
	return plaintext.Typed(backend)
}

// forceWasApplied reports whether force was applied at an earlier start and has not been requested
// again.
func (st *startup) forceWasApplied(force []string) bool {
	return !st.decided && st.m.wasForced(force)
}

// wasForced is forceWasApplied for a start without a decision.
func (m *Mirror) wasForced(force []string) bool {
	record := m.membership()
	return !m.cfg.ForceAgain && roster.WasForced(force, record.Forced, record.Obeyed)
}

// forgetsForce reports whether this is a start without Force that allows earlier names to apply
// again.
func (st *startup) forgetsForce() bool {
	_, clustered := termOf(st.m.ledger.register)
	record := st.m.membership()
	isUnforced := len(st.m.cfg.Force) == 0 && !st.decided
	wasForced := len(record.Forced)+len(record.Obeyed) > 0
	return isUnforced && wasForced && !clustered
}

// recordForce stores the Force of this start in next. A decision leaves the history of the flag alone,
// and lowers the default quorums instead.
func (st *startup) recordForce(next *membership, force []string) {
	if st.decided {
		next.Interim = next.Interim || len(force) > 0
		return
	}
	if former := next.Forced; len(former) > 0 && !roster.WasForced(former, force, next.Obeyed) {
		next.Obeyed = append(next.Obeyed, former)
	}
	next.Forced = force
	if st.forgetsForce() {
		next.Obeyed = nil
	}
}

// appliesForce reports whether Force applies without first trying a normal start. Records of
// earlier versions did not track Force, so it may be a leftover. With such a record, it applies at
// once only if it names in-sync backends alone.
func (st *startup) appliesForce() bool {
	force, record := st.force(), st.m.membership()
	if len(force) == 0 || st.forceWasApplied(force) {
		return false
	}
	recordTracksForce := record.Last != nil
	namesStaleBackend := slices.ContainsFunc(force, func(name string) bool { return !record.Backends.IsInSync(name) })
	return st.decided || recordTracksForce || !namesStaleBackend
}

// byRecord performs a normal start, based on the membership record.
func (st *startup) byRecord(ctx context.Context, force []string) error {
	var err error
	for range len(st.m.backends) + 1 { // retry without backends that fail meanwhile
		next := st.m.ledger.next("start")
		st.recordForce(next, force)
		if err = st.excludeReplaced(ctx, next); err == nil {
			err = st.selectLog(ctx, next)
		}
		if err == nil {
			return st.activate(ctx, next)
		}
		if errtype.Is[*StartError](err) || ctx.Err() != nil {
			return err
		}
	}
	return st.refuse(ctx, err)
}

// byForce starts with the forced backends. cause is why a normal start was refused, or nil.
func (st *startup) byForce(ctx context.Context, force []string, cause error) error {
	next, err := st.forcedRecord(ctx, force)
	if err != nil {
		return err
	}
	st.logForce("trusted", force, "in_sync", st.m.membership().Backends.InSync(), "epoch", next.Epoch, "err", cause)
	err = st.activate(ctx, next)
	st.m.ledger.forceApplied = err == nil
	return err
}

// logForce logs a forced start. That of a restore is no warning, because the operator has confirmed its preview.
func (st *startup) logForce(attrs ...any) {
	if st.decided {
		st.m.cfg.Logger.Info("starting with the restored data", attrs...)
	} else {
		st.m.cfg.Logger.Warn("forced start", attrs...)
	}
}

// forcedRecord returns the record for a forced start. The forced backends must be reachable and
// share one log, because their choice discards data. Other in-sync backends stay in sync if they
// end with the same transaction and were packed equally far.
func (st *startup) forcedRecord(ctx context.Context, force []string) (*membership, error) {
	m := st.m
	how := "forced by the operator to trust"
	if st.decided {
		how = "restored from"
	}
	next := m.ledger.next(fmt.Sprintf("start, %s %s; previously in sync: %s",
		how, strings.Join(force, ", "), strings.Join(m.membership().Backends.InSync(), ", ")))
	for _, b := range m.backends {
		if slices.Contains(force, b.cfg.Name) && !b.snapshot().connected() {
			return next, st.refuse(ctx, fmt.Errorf("cannot open forced backend %s", b.cfg.Name))
		}
	}
	st.promoteForced()
	st.forced = true
	next.Backends.Reconcile(membersOf(m.backends, nil))
	in, out := st.inspect(ctx, force)
	if len(in) < len(force) {
		return next, st.refuse(ctx, fmt.Errorf("cannot read all forced backends (%s)", strings.Join(force, ", ")))
	}
	keep := longestLog(in)
	if err := st.ignoreEarlyCoverings(ctx, in, keep); err != nil {
		return next, err
	}
	if err := st.checkNotBlank(ctx, keep); err != nil {
		return next, err
	}
	for _, c := range in {
		if own, err := st.holdsMore(ctx, c, keep, st.lastOwnTID()); err != nil {
			return next, err
		} else if own {
			return next, st.refuseDiverged(ctx, in)
		}
	}
	if err := st.checkRewrittenAlike(ctx, in); err != nil {
		return next, err
	}
	horizon, err := st.adoptHistory(ctx, next, in, keep)
	if err != nil {
		return next, err
	}
	st.recordForce(next, force)
	st.beginForcedGeneration(ctx, next, in, out)
	if err := st.checkBlobsAlike(ctx, next, in); err != nil {
		return next, err
	}
	next.Backends.EditAll(func(e *roster.Entry) {
		wasSeen := slices.ContainsFunc(slices.Concat(in, out), func(c candidate) bool { return c.name() == e.Name })
		if e.InSync && !wasSeen { // its return must be told from another database in its place
			e.Held = (*roster.Landmark)(next.Last)
		}
	})
	next.First, next.Last = nil, nil
	until := max(storage.TIDFromTime(m.now()), m.tids.Inherited()) // tids may be ahead of the clock
	next.GivenUp = &Tail{After: keep.end(), Through: until}
	next.Backends.EditAll(func(e *roster.Entry) {
		if e.InSync = slices.Contains(force, e.Name); e.InSync {
			e.Disabled = false
		} else {
			e.Overruled = until // covers all that an unreachable backend may have received
		}
	})
	for _, c := range out {
		e := next.Backends.Edit(c.name())
		e.Overruled, m.ledger.seen[c.s.b] = c.end(), c.end()
		if st.survivesForce(ctx, c, keep, horizon) && st.hasForcedBlobs(ctx, next, c, keep) {
			e.InSync, e.Unpacked = true, false
			in = append(in, c)
		}
	}
	return next, st.recordLandmarks(ctx, next, in, keep)
}

// survivesForce reports whether c stays in sync although it was not forced. keep is the forced log,
// and horizon its last packed transaction.
func (st *startup) survivesForce(ctx context.Context, c, keep candidate, horizon TID) bool {
	wasInSync := c.entry().InSync
	isReplaced := c.s.b.identityChanged() || c.s.b.lacksBlobs()
	bothHaveData := c.last != nil && keep.last != nil
	hasSameEnd := bothHaveData && c.last.TID == keep.last.TID && c.last.Digest == keep.last.Digest
	needsComparison := st.isRewritten(c) || st.isRewritten(keep)
	if !wasInSync || isReplaced || needsComparison || !hasSameEnd || !st.sameSize(ctx, c.s, keep.s) {
		return false
	}
	packed, err := st.packedTo(ctx, c)
	return err == nil && packed == horizon
}

// A forced backend without data is almost always a slip: its restore has failed, or its disk is not
// mounted. Its log therefore never replaces data (rule O5).

// checkNotBlank refuses a forced start from chosen, if that holds no data and another backend does. An
// unreachable backend is assumed to hold what the membership record has seen, because it would be
// emptied on its return.
func (st *startup) checkNotBlank(ctx context.Context, chosen candidate) error {
	if st.decided { // the operator has seen what it discards, and may have chosen a time before the first data
		return nil
	}
	if blank, err := st.isBlank(ctx, chosen.s); err != nil || !blank {
		return err
	}
	record := st.m.membership()
	hadData := record.Last != nil && record.Last.TID != chosen.end()
	for _, snap := range st.m.snapshots() {
		atRisk := hadData
		if snap.connected() {
			blank, err := st.isBlank(ctx, snap.session)
			atRisk = err != nil || !blank
		}
		if atRisk {
			return st.refuseBlank(ctx, chosen, snap.name)
		}
	}
	return nil
}

func (st *startup) isBlank(ctx context.Context, s *session) (bool, error) {
	return onWorker(ctx, st.m, "inspect", s, func(ctx context.Context) (bool, error) { return compare.Blank(ctx, s.storage) })
}

// promoteForced makes the forced backends full, because an asynchronous replica may be all that is
// left.
func (st *startup) promoteForced() {
	st.m.assumeRoles(func(b *backend, role MemberRole) Role {
		if slices.Contains(st.m.cfg.Force, b.cfg.Name) {
			return RoleFull
		}
		return role.Actual
	})
}

// packedTo returns the last packed transaction of c.
func (st *startup) packedTo(ctx context.Context, c candidate) (TID, error) {
	return onWorker(ctx, st.m, "inspect", c.s, func(ctx context.Context) (TID, error) { return compare.PackHorizon(ctx, c.s.storage) })
}

// adoptHistory makes next describe the history of the forced backends: how far they were packed,
// which pack is unfinished, and which blobs are lost. keep is the longest of them, and the result
// is its pack horizon. It may be a backup from before the last pack. Finishing an interrupted pack,
// or packing other backends to the old horizon, would destroy the history that the operator has
// just restored.
func (st *startup) adoptHistory(ctx context.Context, next *membership, forced []candidate, keep candidate) (TID, error) {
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
		next.Backends.EditAll(func(e *roster.Entry) { e.Unpacked = false })
	}
	for _, c := range forced {
		next.Backends.Edit(c.name()).Unpacked = !even
	}
	next.LostBlobs = publicLostBlobs(next.LostBlobs.internal().Through(keep.end()))
	return horizon, nil
}

// overruleReplicas applies Force to a first start, as when the state directory was lost with
// the database. Without a record, only a transaction in common proves that a backend is a
// replica of source. Other databases are left alone.
func (st *startup) overruleReplicas(ctx context.Context, next *membership, source *session) error {
	for _, b := range st.m.full() {
		s := b.snapshot().session
		if s == nil || !b.notForced() {
			continue
		}
		c, err := compare.LastCommon(ctx, s.storage, source.storage, MaxTID, false)
		if err != nil {
			return &BackendError{Backend: b.cfg.Name, Op: "compare", Err: err}
		}
		mayDiffer := c.Extra > 0 || c.TargetHorizon > c.SourceHorizon || st.rewritten[s] || st.rewritten[source]
		if c.Shared > 0 && mayDiffer {
			next.Backends.Edit(b.cfg.Name).Overruled = c.End
		}
	}
	return nil
}

// lostTIDs is how far a lost predecessor's tids can have been ahead of the clock (see allocate.TIDStep), and
// lostOIDs is the gap for its oids, enough for 64 of its starts after the last restored object.
const (
	lostTIDs = 2 * allocate.TIDStep
	lostOIDs = 64 * limits.OIDGap
)

// skipLostIDs prepares a first start on restored data for clients of a predecessor whose membership record and
// marks were lost. They may know later transactions than log, and hold oids that it does not show.
func (st *startup) skipLostIDs(ctx context.Context, next *membership, log candidate) error {
	oids, err := log.s.storage.NewOIDs(ctx, 1)
	if err != nil {
		return &BackendError{Backend: log.name(), Op: "new oids", Err: err}
	}
	floor := Marks{TID: max(storage.TIDFromTime(st.m.now())+lostTIDs, log.end()+allocate.TIDGap)}
	if oids[0] < MaxGivenOID-2*lostOIDs {
		floor.OID = oids[0] + lostOIDs
	}
	from, err := st.m.reserve(ctx, floor, Marks{})
	if err != nil {
		return fmt.Errorf("membership record: %w", err)
	}
	st.allocateAbove(from)
	next.GivenUp = &Tail{After: log.end(), Through: from.TID}
	return nil
}

// forcedDescription identifies the transaction that follows a forced start.
//
// Clients may have seen transactions that Force discarded. A ZEO client rejects a server whose last
// tid is earlier than its own, so it is locked out until another client commits, and all clients
// may be in that state. The mirror therefore commits a transaction that is later than all discarded
// ones. Package zeoserver then invalidates the clients' caches.

const forcedDescription = compare.ForcedDescription

// needsPostForceCommit reports whether that transaction is still missing after an earlier forced
// start.
func (m *Mirror) needsPostForceCommit() bool {
	if given := m.membership().GivenUp; given != nil && given.After == m.view.Load().last {
		return true
	}
	isOverruled := func(e roster.Entry) bool { return e.Overruled != 0 && e.Overruled >= m.view.Load().last }
	return slices.ContainsFunc(m.membership().Backends, isOverruled)
}

// commitAfterForce commits that transaction, and retries in the background if it cannot do so now.
func (m *Mirror) commitAfterForce() {
	if !m.renewRoot() {
		m.run(func() {
			attempts := m.newBackoff()
			for m.awaitWriteQuorum() && !m.renewRoot() && attempts.Wait(m.ctx) == nil {
			}
		})
	}
}

// renewRoot rewrites the root object unless something has been committed since startup. It reports
// whether the work is done. An empty database needs no such commit.
func (m *Mirror) renewRoot() bool {
	if m.committed.Load() > 0 {
		return true
	}
	_, err := m.writeRootAgain(m.ctx, forcedDescription)
	if err != nil && !errtype.Is[*NotFoundError](err) && !m.closing() {
		m.cfg.Logger.Warn("clients that saw discarded transactions cannot connect until the next commit", "err", err)
		return false
	}
	return true
}

// restoreMemory is how long after a restore or another forced start a request may have begun before it.
const restoreMemory = 24 * time.Hour

// rememberRestore adds the last forced start, which may be this one. No oid has been allocated yet.
func (st *startup) rememberRestore() {
	m := st.m
	if given := m.membership().GivenUp; given != nil {
		m.removals.Add(&removals.Removal{Through: given.Through, MaxOID: m.oids.Floor()}, given.Through.Time().Add(restoreMemory))
	}
}

// remainderOf returns what the record keeps of [Membership.GivenUp] once the chosen log has grown: an
// empty range at the time of the forced start, until that is no longer recent.
func (st *startup) remainderOf(given *Tail) *Tail {
	if st.m.now().Sub(given.Through.Time()) > restoreMemory {
		return nil
	}
	return &Tail{After: given.Through, Through: given.Through}
}
