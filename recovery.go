package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
)

// A recovery (resync) brings one backend, the target, up to date while commits continue (rules
// V1-V8 and F1). Each phase has a type, and hands its result to the next (recovery.attempt):
//
//	comparison  Find the last transaction that the target shares with the in-sync backends, by
//	            content. Roll back what follows it, or reject the target, as roster.Judge decides.
//	            After a restore, replace the blobs that differ (recovery_compare.go). The result is
//	            a compare.Fork.
//	copier      Append the missing transactions verbatim, each on condition that the target still
//	            ends at its predecessor. Repeat as the log grows. Between files, most of them are
//	            first copied as bytes (recovery_copy.go). A source without sums reads these bytes
//	            again after the join, to confirm them (recovery_confirm.go).
//	alignment   If the target was packed differently, pack it to match, or reject it
//	            (recovery_align.go). The result is an alignedTarget.
//	joiner      Holding the commit slot, copy the last few transactions unless that takes too
//	            long, and compare the tails by content. The result is an arrival, with which the
//	            target enters the membership record and serves.
//
// All phases take their sources from a [logReader]. recovery_request.go has the ways to ask for a
// recovery, and to follow its progress.
//
// Invariants: only acknowledged transactions are copied, and the record is written before anything
// relies on the target.
//
// Crash points: during the copy, the target holds a prefix of the log, and the next recovery
// resumes from there. Once the record is written, the target holds every acknowledged transaction.

// recovery holds what all phases and attempts of one recovery share.
type recovery struct {
	m       *Mirror
	b       *backend
	target  *session
	opts    RecoverOptions
	as      joinMode
	sources *logReader

	// What earlier attempts have learned:
	overruled        bool // a forced start has discarded the target's log
	hasUncopiedBlobs bool // the target lacks blobs that it cannot receive
	refill           refillState
	unproven         unprovenData
}

// refillState tracks the full resync of a target, which a recovery requests at most once.
type refillState int

const (
	refillNotNeeded refillState = iota
	refillDue                   // the target holds other objects than the sources, and copying cannot fix that
	refillBegun                 // the target's whole log was set aside
)

// unprovenData is what a recovery has left unproven about the data of its target.
type unprovenData struct {
	unverified bool // the target may have blobs of an earlier generation
	marked     bool // the target has received bytes without sums; see markTarget
	reread     bool // a second read has confirmed those bytes; see confirmSuccessor
}

// joinMode describes how a target joins. The zero value is for a full backend that returns.
type joinMode struct {
	promotes bool     // the target becomes a full backend
	instead  *backend // the failed backend that becomes a spare in exchange, or nil
	// place, if not nil, replaces the normal way of joining. A successor uses it.
	place func(context.Context, arrival) error
}

func (b *backend) newRecovery(target *session, opts RecoverOptions, as joinMode) *recovery {
	return &recovery{m: b.m, b: b, target: target, opts: opts, as: as, sources: newLogReader(b.m, b.cfg.Name)}
}

// recover runs one recovery of b, on its supervisor. A disabled backend must go through readmit
// first.
func (b *backend) recover(ctx context.Context, opts RecoverOptions, as joinMode, by initiator) (err error) {
	m := b.m
	ctx, cancel := b.startTask(ctx, func(s backendState) bool { return s.state != StateDisabled })
	if ctx == nil {
		return &InvalidError{Op: "recover", Reason: fmt.Sprintf("backend %s was disabled or removed during the operation", b.cfg.Name)}
	}
	defer cancel()
	ctx = loadhint.Background(ctx) // other jobs do not slow down for the reads of a recovery
	defer loadhint.JobOf(ctx).SuspendPacing()()
	b.closeIfInterrupted(ctx)
	s, err := b.openToFill(ctx, by)
	if err != nil {
		return err
	}
	if by == bySupervisor && !m.lacksWriteQuorum() {
		if err := s.replica.Recheck(ctx); err != nil {
			b.setCause(err)
			b.close()
			return err
		}
	}
	urgent := !opts.NoWait && (!as.promotes || as.instead != nil) // it restores lost redundancy
	release, err := m.exclusion.BeginRecovery(ctx, b.cfg.Name, urgent)
	if err != nil {
		return err
	}
	defer release()
	snap, err := b.becomeRecovering(as)
	if err != nil {
		return err
	}
	opts.Full = snap.needsFullComparison(opts)
	m.exclusion.Preempt()
	r := b.newRecovery(s, opts, as)
	copied, err := r.run(ctx)
	if r.confirmed() {
		err = nil
	}
	diverged := errtype.Is[*DivergedError](err)
	failedAfterComparison := err != nil && copied.from != nil
	if diverged || failedAfterComparison {
		s.recordLogEnd(ctx, diverged)
	}
	b.endRecovery(err)
	// Make the next attempt reopen the storage: its connection may have failed, it may have become
	// read-only, or a diverged disk may be replaced.
	if err != nil {
		b.close()
	}
	return err
}

// closeIfInterrupted closes a remote storage that has lost a connection while it was out of service. No health check runs
// during that time, so the first check after the resync would report the lost connection, and fail b again.
func (b *backend) closeIfInterrupted(ctx context.Context) {
	snap := b.snapshot()
	if !snap.connected() || snap.session.remote == nil || snap.session.serves() {
		return
	}
	err := snap.session.replica.CheckHealth(ctx, snap.session.Timeouts().Check, func(error) {})
	mayBeBusy := isTimeout(err) // the resync waits for a busy backend
	if err != nil && ctx.Err() == nil && !mayBeBusy {
		b.close()
	}
}

// fillHistory is what one attempt to fill a successor passes on to the next.
type fillHistory struct {
	compared bool // the full comparison is complete
	unproven unprovenData
}

// fillSuccessor recovers target, which is no member of the mirror yet, and calls place with the commit slot held.
func (b *backend) fillSuccessor(
	ctx context.Context, target *session, opts RecoverOptions, earlier *fillHistory, place func(context.Context, arrival) error,
) error {
	opts.Full = opts.Full || !earlier.compared
	r := b.newRecovery(target, opts, joinMode{place: place})
	r.unproven = earlier.unproven
	copied, err := r.run(ctx)
	if err != nil {
		// Unless the successor still lacks blobs, do not compare it again: only this process writes to it.
		if !earlier.compared && copied.last != 0 {
			lacksBlobs := len(copied.from.LostBlobs) > 0 || r.hasUncopiedBlobs
			earlier.compared = !lacksBlobs
		}
		earlier.unproven = unprovenData{unverified: r.unproven.unverified, marked: r.unproven.marked}
	}
	return err
}

// run performs the recovery, and returns how far the copy has come. It starts over when it must switch to
// differently packed sources, or a source fails, which terminates because each switch loses a source. It starts over
// once more if a full resync turns out to be needed.
func (r *recovery) run(ctx context.Context) (*copier, error) {
	m, name := r.m, r.b.cfg.Name
	c := &copier{recovery: r}
	if m.ledger.unstored.Load() { // the stored record may still list the target
		if err := m.resolveInDoubt(ctx); err != nil {
			return c, err
		}
	}
	for {
		err := r.attempt(ctx, c)
		m.throttle.Stops(name)
		switch {
		case errors.Is(err, errPackedDifferently):
			m.cfg.Logger.Warn("resyncing from a backend that was packed at a different time", "backend", name, "tid", c.last)
		case errtype.Is[*DifferenceError](err) && r.refill == refillNotNeeded && r.request().MayResync(r.target.truncates()):
			m.cfg.Logger.Warn("backend needs a full resync", "backend", name, "err", err)
			r.refill = refillDue
		case errors.Is(err, errOnlyOldBlobs), r.mayBeFaultOfSource(ctx, err) && r.sources.Avoid(err):
			m.cfg.Logger.Warn("resyncing from another backend", "backend", name, "err", err)
		default:
			return c, err
		}
		r.sources.StartOver()
	}
}

func (r *recovery) mayBeFaultOfSource(ctx context.Context, err error) bool {
	return guard.IsFailure(ctx, err) && !r.target.dead.Load() && !errtype.Is[*deadline.AbandonedError](err)
}

// attempt performs the recovery from sources that were packed alike.
func (r *recovery) attempt(ctx context.Context, c *copier) error {
	if err := r.sources.Discover(ctx); err != nil {
		return err
	}
	fork, err := r.compare(ctx)
	if err != nil {
		return err
	}
	if err := r.markIfDisputed(ctx, fork.Last); err != nil {
		return err
	}
	c.startAt(fork)
	if err := c.copyBytes(ctx); err != nil {
		return err
	}
	if direct := heal.Direct(ctx); !c.confirmSuccessor(direct) {
		r.opts.Full = true
		if fork, err = r.compare(direct); err != nil {
			return err
		}
		c.startAt(fork)
	}
	j := &joiner{copier: c}
	for {
		n, err := c.catchUp(ctx)
		joined := false
		switch {
		case err != nil: // returned below
		case n > limits.JoinLag: // still too far behind, so catch up again
		case j.mustAlign():
			j.aligned, err = c.align(ctx)
		default:
			joined, err = j.join(ctx, n > 0)
		}
		if joined && err == nil {
			r.m.logLostCapabilities()
		}
		if joined || err != nil {
			return err
		}
	}
}

// isSuccessor reports whether the target is the replacement of a backend's storage. The backend's name then
// still refers to the old storage.
func (r *recovery) isSuccessor() bool { return r.as.place != nil }

// record returns the membership record. For a successor it returns an empty record, because the real one describes the old storage.
func (r *recovery) record() *membership {
	if r.isSuccessor() {
		return &membership{}
	}
	return r.m.membership()
}

// entry returns what the record holds about the target.
func (r *recovery) entry() roster.Entry { return r.record().Backends.Get(r.b.cfg.Name) }

// confirmed reports whether the target is in sync already. If the reply to an earlier join was
// lost, the membership record may list the target. Resolving that in-doubt update then makes it in sync (rule M4).
func (r *recovery) confirmed() bool {
	return !r.isSuccessor() && r.b.snapshot().state == StateInSync
}

// stillNeeded returns errNotNeeded if the target is a spare whose claimed backend has returned or
// is to stay out of service.
func (r *recovery) stillNeeded() error {
	if r.as.instead == nil {
		return nil
	}
	return r.b.checkClaim(r.as.instead)
}

// resolveInDoubt waits for running commits and resolves any in-doubt transaction.
func (m *Mirror) resolveInDoubt(ctx context.Context) error {
	if err := m.pipeline.lock(ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	return m.inDoubt.resolveIfNeeded(ctx)
}

// checkStoreWritable tests the membership store by reserving one oid. A failed update of the record
// blocks commits until the store responds, whereas a cluster can otherwise commit without it for a
// long time.
func (m *Mirror) checkStoreWritable(ctx context.Context) error {
	if _, err := m.reserve(ctx, Marks{}, Marks{OID: 1}); err != nil {
		return fmt.Errorf("membership store: %w", err)
	}
	return nil
}

// align makes the target hold the same objects as a source, as of the target's last tid. It returns a
// *DifferenceError if packing away its extra objects is not enough.
func (c *copier) align(ctx context.Context) (*alignedTarget, error) {
	c.m.throttle.Stops(c.b.cfg.Name) // commits must not wait for a pack
	source, err := c.sources.Next()
	if err != nil {
		return nil, err
	}
	horizon := min(max(c.from.SourceHorizon, c.m.membership().PackHorizon), c.last)
	a := c.newAlignment(source, c.last, horizon, c.from.TargetHorizon)
	c.progress(true, func(p *RecoveryProgress) { p.Phase = PhaseAlign })
	surplus, err := a.Compare(ctx)
	if err != nil {
		err = c.explainDifference(err, a, c.from.SourceHorizon)
		c.sources.Suspect(ctx, source, err)
		return nil, err
	}
	aligned, err := a.Pack(ctx, surplus)
	if err == nil {
		return &aligned, nil
	}
	hasLostObject := errtype.Is[*alignError](err)
	err = c.explainDifference(err, a, c.from.SourceHorizon)
	if !hasLostObject || !c.sources.HasOther(source) { // the last source stays usable for a full resync
		return nil, err
	}
	c.sources.Exclude(source)
	c.m.cfg.Logger.Error("resync source is missing a live object; switching source", "backend", source.Name(), "err", err,
		"hint", "run zeoraid verify")
	return nil, errPackedDifferently
}

// newAlignment prepares the alignment of the target, which ends at last and is packed to targetHorizon.
func (r *recovery) newAlignment(source *session, last, horizon, targetHorizon TID) *alignment {
	return &alignment{
		Env: r.m.env(), Target: r.target, Source: source, Serving: r.sources.serving, IsProvenDamage: isProvenDamage,
		Last: last, Horizon: horizon, TargetHorizon: targetHorizon, Native: isNative(r.target), Margin: packMargin,
		TargetUnpacked: r.b.entry().Unpacked, SourceUnpacked: r.sources.AreUnpacked(),
	}
}

// explainDifference turns an *alignError into a *DifferenceError. It returns other errors unchanged.
func (r *recovery) explainDifference(err error, a *alignment, sourceHorizon TID) error {
	d, ok := errors.AsType[*alignError](err)
	if !ok {
		return err
	}
	e := &DifferenceError{
		Backend:       r.b.cfg.Name,
		OID:           d.OID,
		Count:         d.Count,
		Serial:        d.Serial,
		Others:        d.Others,
		NeedsRollback: r.target.truncates(),
	}
	switch {
	case d.Cause == causeStoredAgain:
		e.NeedsRollback = false
		e.Hint = "the other backends removed the object in a pack and have stored it again since: " +
			"replace this backend with an empty storage and recover it" + verify.KeepOldHint
	case d.Cause == causeLostBySource:
		e.Hint = fmt.Sprintf("%s has lost the object, which may be in use, so nothing was removed from this backend; to continue without the object, %s",
			a.Source.Name(), r.resyncHint())
	case d.Serial == 0 && a.SourceUnpacked:
		e.NeedsRollback = false
		e.Hint = "the last pack did not complete on the other backends: pack again, then recover this backend; use the same pack time, " +
			"because a later time removes more history"
	case d.Serial == 0 && a.TargetHorizon > sourceHorizon:
		e.Hint = fmt.Sprintf("backend was packed to %v, later than the other backends, and is missing objects that may be in use: %s",
			a.TargetHorizon, r.resyncHint())
	default:
		e.Hint = "backend was packed at a different time or is damaged: " + r.resyncHint()
	}
	return e
}

// joiner is the last phase of an attempt.
type joiner struct {
	*copier
	countDiffers bool           // the target's object count differs from a source's
	aligned      *alignedTarget // nil until the target is aligned
}

// mustAlign reports whether the target may hold different objects although its log matches.
func (j *joiner) mustAlign() bool {
	packedDifferently := j.countDiffers || j.b.entry().Unpacked || j.from.TargetHorizon != j.from.SourceHorizon
	return j.aligned == nil && !j.from.Empty && (j.opts.Full || packedDifferently)
}

// join adds the target to the in-sync set. It holds the commit slot, so no commit is running.
// joined is false if the target must catch up or be aligned first. wasWritten is set if the last copy was not empty.
func (j *joiner) join(ctx context.Context, wasWritten bool) (joined bool, err error) {
	m := j.m
	if !wasWritten {
		if err := j.probeTarget(ctx); err != nil {
			return false, err
		}
	}
	// Try NewOIDs before blocking commits. No copy calls it, so it could otherwise first hang in sameEnd.
	if _, err := j.target.storage.NewOIDs(ctx, 1); err != nil {
		return false, err
	}
	if err := j.probeCount(ctx); err != nil {
		return false, err
	}
	if j.isSuccessor() {
		if err := m.checkLastCopies(ctx, "replace", []string{j.b.cfg.Name}, j.target); err != nil {
			return false, err
		}
	}
	if err := m.checkStoreWritable(ctx); err != nil {
		return false, err
	}
	if err := m.pipeline.lockResolved(ctx); err != nil {
		return false, err
	}
	releaseSlot := sync.OnceFunc(m.pipeline.unlock)
	defer releaseSlot()
	last := m.view.Load().last
	source, err := j.sources.Next()
	if err != nil {
		return false, err
	}
	backlog, err := j.countBacklog(ctx, source, last)
	if err != nil {
		return false, err
	}
	if backlog > limits.JoinLag {
		return false, nil
	}
	j.progress(true, func(p *RecoveryProgress) { p.Phase, p.Target = PhaseJoin, last })
	if err := j.recordIntentLocked(ctx, last); err != nil {
		return false, err
	}
	if inTime, err := j.copyLast(ctx, last, releaseSlot); err != nil || !inTime {
		return false, err
	}
	if j.mustCount() {
		same, err := j.sameCount(ctx)
		if err != nil || !same {
			j.countDiffers = true
			return false, err
		}
	}
	a := j.arrival(last)
	if err := j.sameEnd(ctx, source, a); err != nil {
		return false, err
	}
	if j.unconfirmed != nil { // add it before the target enters, so that the mirror is not reported as optimal in between
		m.confirmations.add(j.unconfirmed)
	}
	j.target.awaitsRecheck.Store(len(m.damage.tids()) > 0)
	if err := j.enter(context.WithoutCancel(ctx), a); err != nil {
		return true, err
	}
	signal(m.joined)
	m.verifier.ReplicaJoined()
	m.damage.recheckPlaces()
	return true, nil
}

// countBacklog counts the transactions up to last that the target lacks. It stops as soon as they exceed limits.JoinLag.
func (j *joiner) countBacklog(ctx context.Context, source *session, last TID) (int, error) {
	return onWorker(ctx, j.m, "count", source, func(ctx context.Context) (backlog int, err error) {
		for _, err := range source.storage.Iterate(loadhint.HeadersOnly(ctx), j.last+1, last) {
			backlog++
			if err != nil || backlog > limits.JoinLag {
				return backlog, err
			}
		}
		return backlog, nil
	})
}

// probeTarget votes on an empty transaction. If there was nothing to copy, the join would otherwise be the first to write
// to the target, and would hold up commits while that hangs.
func (j *joiner) probeTarget(ctx context.Context) error {
	_, err := writeOnWorker(ctx, j.m, "lock", j.target, func(ctx context.Context, target guard.Direct) (none struct{}, _ error) {
		txn, err := target.Storage().Begin(ctx, Meta{})
		if err != nil {
			return none, err
		}
		if _, err := txn.Vote(ctx); err != nil {
			return none, err
		}
		return none, txn.Abort(context.WithoutCancel(ctx))
	})
	return err
}

// minJoinCopyTime is the least time allowed for the final copy, however short MaxDelay is. It must
// suffice for an fsync.
const minJoinCopyTime = time.Second

// copyLast copies the log through last. If that blocks commits for too long, as a large blob can,
// it calls releaseSlot, completes the copy and returns false.
func (j *joiner) copyLast(ctx context.Context, last TID, releaseSlot func()) (inTime bool, err error) {
	timer := time.AfterFunc(max(j.m.cfg.CatchUp.MaxDelay, minJoinCopyTime), releaseSlot)
	_, err = writeOnWorker(ctx, j.m, "join", j.target, func(ctx context.Context, target guard.Direct) (int, error) {
		return j.copyThrough(ctx, target, last, j.m.tunables().Timeouts.Vote)
	})
	inTime = timer.Stop()
	j.joinTimedOut = j.joinTimedOut || !inTime
	return inTime, err
}

// mustCount reports whether only the number of objects can show that the target differs from the sources.
func (j *joiner) mustCount() bool { return j.aligned == nil && !j.from.Empty }

// probeCount makes the target count its objects before commits are blocked, if a count has timed out before.
// The count may hang again.
func (j *joiner) probeCount(ctx context.Context) error {
	if !j.mustCount() || !j.target.replica.HasTimedOut(guard.OpSize) {
		return nil
	}
	_, _, err := j.target.storage.Size(ctx)
	return err
}

// sameCount reports whether target and source hold the same number of objects, or cannot count
// them. Garbage collection on one side leaves no other trace.
func (j *joiner) sameCount(ctx context.Context) (bool, error) {
	source, err := j.sources.Next()
	if err != nil {
		return false, err
	}
	var counts [2]int64
	for i, s := range []*session{j.target, source} {
		sizer, err := Can[Sizer](s.storage)
		if err != nil {
			return true, nil
		}
		counts[i], err = onWorker(ctx, j.m, "size", s, func(ctx context.Context) (int64, error) {
			n, _, err := sizer.Size(ctx)
			return n, err
		})
		if err != nil {
			return false, err
		}
	}
	return counts[0] == counts[1], nil
}

// sameEnd verifies, under the target's commit lock, that its last transaction equals the source's
// (rule V8).
func (j *joiner) sameEnd(ctx context.Context, source *session, a arrival) error {
	last := a.last
	copied := last > j.from.Last
	want, err := onWorker(ctx, j.m, "compare", source, func(ctx context.Context) (*compare.Digest, error) {
		d, _, err := compare.DigestAt(ctx, source.storage, last)
		if copied && j.sources.IsUnreadableOnOnlySource(err) { // the target has the only readable version
			return nil, nil
		}
		return &d, err
	})
	if err != nil {
		return err
	}
	tails, _ := j.m.lockAll(ctx, []*session{j.target})
	if len(tails) == 0 {
		return fmt.Errorf("resync target is not responding")
	}
	defer j.m.abortAll(ctx, []voter{tails[0].voter})
	if last <= max(a.horizon, j.from.SourceHorizon, j.m.membership().PackHorizon) {
		want = nil // a pack may have removed records of this transaction, which was compared earlier
	}
	differs := want != nil && tails[0].digest != *want
	if differs || tails[0].last != last {
		return fmt.Errorf("resync target ends at %v, but the other backends end at %v", tails[0].last, last)
	}
	j.m.oids.Raise(tails[0].oid) // rule C9
	return nil
}

// arrival describes a target that has become equal to the in-sync backends.
type arrival struct {
	target    *session
	last      TID  // the end of its log
	horizon   TID  // its last packed transaction
	unpacked  bool // it may hold garbage that a pack has removed elsewhere
	collected bool // it has removed garbage that the others still have
	unprovenData
}

func (j *joiner) arrival(last TID) arrival {
	a := arrival{target: j.target, last: last, horizon: j.from.TargetHorizon, unprovenData: j.unproven}
	if j.aligned != nil {
		a.horizon = j.aligned.Horizon
		a.unpacked = j.aligned.Keeps
		a.collected = j.aligned.Collected
	}
	// A target that has missed the pack stays marked unpacked if its sources have missed the pack too.
	missedPack := j.from.Empty || j.entry().Unpacked
	a.unpacked = a.unpacked || (missedPack && j.sources.AreUnpacked())
	return a
}

// record puts the target into the in-sync set of next.
func (a arrival) record(next *membership) {
	snap := a.target.b.snapshot()
	next.Backends.Edit(snap.name).Join(roster.Joined{Unpacked: a.unpacked, BlobPlace: snap.blobs.ID})
	next.PackHorizon = max(next.PackHorizon, a.horizon)
	if a.collected {
		next.recordExternalPack(a.horizon)
	}
}

// enter adds the target to the membership record, and then starts to serve from it.
func (r *recovery) enter(ctx context.Context, a arrival) error {
	if r.isSuccessor() {
		return r.as.place(ctx, a)
	}
	if err := r.mayEnter(); err != nil {
		return err
	}
	m, name := r.m, r.b.cfg.Name
	roles := r.roles()
	reason := name + " recovered"
	if replaced := r.as.instead; replaced != nil {
		reason = fmt.Sprintf("%s replaces %s", name, replaced.cfg.Name)
	}
	update := m.ledger.update
	if len(roles) > 0 {
		update = m.ledger.updateOrRevert
	}
	err := update(ctx, reason, func(next *membership) {
		for _, member := range membersOf(m.backends, roles) {
			next.Backends.Edit(member.Name).Role = member.Role
		}
		a.record(next)
	})
	if err == nil {
		r.b.becomeInSync(r.target, a.last, roles)
	}
	return err
}

// mayEnter returns an error if the target must no longer join, because of a change during the recovery.
func (r *recovery) mayEnter() error {
	if !r.opts.Full && r.b.entry().Damaged {
		return fmt.Errorf("verification found damage during the resync: a full comparison is required")
	}
	if err := r.stillNeeded(); err != nil {
		return err
	}
	snap := r.b.snapshot()
	switch {
	case !r.as.promotes && snap.role.Actual != RoleFull: // it has been demoted meanwhile
		return fmt.Errorf("%s is now %v: %w", snap.name, snap.role.Actual, context.Canceled)
	case snap.state != StateRecovering: // an operator disabled it meanwhile
		return fmt.Errorf("the backend is %v", snap.state)
	case r.target.dead.Load(): // while releasing its commit lock
		return fmt.Errorf("backend failed during the operation")
	}
	return nil
}

// roles returns the roles that change when the target joins.
func (r *recovery) roles() map[*backend]MemberRole {
	if !r.as.promotes {
		return nil
	}
	roles := map[*backend]MemberRole{r.b: {Configured: r.b.snapshot().role.Configured, Actual: RoleFull}}
	if replaced := r.as.instead; replaced != nil {
		roles[replaced] = MemberRole{Configured: replaced.snapshot().role.Configured, Actual: RoleSpare}
	}
	return roles
}

// needsOperator reports whether a comparison that failed with err would fail again on a retry.
func needsOperator(err error) bool {
	return errtype.Is[*DivergedError](err) || errtype.Is[*DifferenceError](err)
}

// errMayHaveDiverged is wrapped by the cause of a backend that may have diverged.
var errMayHaveDiverged = errors.New("either outdated or diverged")

// needsRollback reports whether a recovery with rollback would overcome err, and a recovery without rollback would not.
func needsRollback(err error) bool {
	if e, ok := errors.AsType[*DivergedError](err); ok {
		return e.NeedsRollback
	}
	if e, ok := errors.AsType[*DifferenceError](err); ok {
		return e.NeedsRollback
	}
	return errors.Is(err, errMayHaveDiverged)
}

// isTooDamagedToOpen reports whether err is the failure to open a damaged backend.
func isTooDamagedToOpen(err error) bool {
	failed, ok := errors.AsType[*BackendError](err)
	return ok && failed.Op == "open" && errtype.Is[*CorruptError](failed)
}
