package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/hashicorp/go-multierror"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/multi"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/storage"
)

// Resolve makes the in-sync backends equal before anything is served. It runs at startup, after a
// commit with an unknown outcome, and when last tids turn out to differ (rules S1-S6):
//
//  1. Bump the epoch if an update of the membership record may still arrive (rules S1, F3).
//  2. Lock every in-sync backend by voting an empty transaction, and read its tail.
//  3. Remove failed backends from the record, but never go below StartQuorum (rule S2).
//  4. If all tails are equal, make them visible, unlock and serve.
//  5. If a log is a prefix of the longest, roll it forward and start over (rule S5). It may lack
//     every transaction that was in flight (rule L5).
//  6. If tails diverge, keep the longest and drop the other backends (rule S6). None of these
//     tails was acknowledged, so a tie goes to the most common, then to the first configured.
//
// The commit slot is held throughout, which excludes this mirror's commits. The backends' locks
// wait for whatever a dead predecessor left running. A roll-forward is itself a transaction and
// cannot run under those locks, so it checks under its own lock that the target still ends where
// expected (rule S7).
//
// Crash points: each step either shrinks the in-sync set or copies a trailing transaction to one
// more backend, and startup resumes from there.

// resolveAttempts limits the rounds of resolve. Each round completes, drops a backend or rolls one
// forward.
const resolveAttempts = 16

// inDoubt holds what must be resolved before the next commit.
type inDoubt struct {
	m *Mirror
	// Guarded by the commit slot. Only this file accesses unresolved.
	unresolved error        // why the tails must be compared (rule C6)
	tids       map[TID]bool // transactions whose finish was sent but not confirmed

	foreign atomic.Bool // a backend reported a transaction that this mirror did not commit
	pending atomic.Bool // unresolved is set, and the supervisors must resolve it if no commit does

	// stopped is why commits are stopped until an operator decides (rule C4). failing is why the
	// last resolve failed; nothing commits until one succeeds. Both change with the commit slot
	// held, and are cleared by the transition that repairs the backends' states.
	stopped atomic.Pointer[ContradictionError]
	failing atomicError
	// blocked is why the mirror's server forbids commits. See health.Local.
	blocked atomicError
	// held is closed when the server no longer delays commits. It is usually nil.
	held atomic.Pointer[<-chan struct{}]
}

// needsResolve reports whether resolve must succeed before the next commit. Like the other methods
// that use d.unresolved, it requires the commit slot with nothing in flight, or a caller that is the
// oldest transaction in flight.
func (d *inDoubt) needsResolve() bool { return d.unresolved != nil }

// reason returns why a resolve is needed, or nil.
func (d *inDoubt) reason() error { return d.unresolved }

// retryVote makes the current vote resolve and start over. It returns reason. Unlike markUnresolved,
// it leaves the supervisors alone.
func (d *inDoubt) retryVote(reason error) error {
	d.unresolved = reason
	return reason
}

// resolveIfNeeded calls resolve if needsResolve is true.
func (d *inDoubt) resolveIfNeeded(ctx context.Context) error {
	if !d.needsResolve() {
		return nil
	}
	return d.resolve(ctx)
}

// resolve makes the in-sync backends equal. After an error, d.unresolved stays set and nothing may
// be committed. The caller holds the commit slot.
func (d *inDoubt) resolve(ctx context.Context) error {
	if d.unresolved == nil {
		d.unresolved = fmt.Errorf("the backends are being compared")
	}
	var err error
	for range resolveAttempts {
		var done bool
		if done, err = d.resolveOnce(ctx); done || ctx.Err() != nil {
			return d.recordFailure(ctx, err)
		}
	}
	return d.recordFailure(ctx, cmp.Or(err, d.unresolved))
}

// recordFailure makes Status report err, if not nil, until resolve succeeds. It returns err.
func (d *inDoubt) recordFailure(ctx context.Context, err error) error {
	if err != nil && ctx.Err() == nil {
		d.failing.swap(err)
	}
	return err
}

// resolveOnce makes one round. done is false if another round may get further.
func (d *inDoubt) resolveOnce(ctx context.Context) (done bool, err error) {
	m := d.m
	if m.ledger.epochLost {
		if err := m.ledger.bumpEpoch(ctx, d.unresolved.Error()); err != nil {
			return true, err
		}
	}
	live, dead := m.inSyncSessions()
	tails, failed := m.lockAll(ctx, live)
	voters := make([]voter, len(tails))
	for i, t := range tails {
		voters[i] = t.voter
	}
	defer func() { m.abortAll(ctx, voters) }()
	if err := ctx.Err(); err != nil {
		return true, err
	}
	tails, lacking := d.revalidate(ctx, tails)
	gone := slices.Concat(dead, failed, lacking)
	floor := m.floor()
	if len(tails) < floor {
		floor = m.floorWith(len(lacking) + m.respondingStale(ctx))
	}
	if len(tails) < floor {
		return true, &UnavailableError{InSync: len(tails), Need: floor, Err: m.reasons(gone)}
	}
	if err := d.checkAcknowledged(tails); err != nil {
		return true, err
	}
	behind, bad, err := d.compareTails(ctx, tails)
	if err != nil {
		return ctx.Err() != nil, err
	}
	if len(tails)-len(bad) < floor {
		return true, &UnavailableError{InSync: len(tails) - len(bad), Need: floor, Err: d.unresolved}
	}
	for _, t := range bad {
		gone = append(gone, t.voter.session.b)
	}
	if len(gone) > 0 {
		if err := m.ledger.drop(context.WithoutCancel(ctx), gone, m.reasons(gone).Error()); err != nil {
			return false, err
		}
	}
	if len(bad) > 0 {
		return false, nil
	}
	if len(behind) > 0 {
		m.abortAll(ctx, voters)
		voters = nil
		return false, d.rollForward(ctx, tails, behind)
	}
	return true, d.publish(ctx, tails)
}

// revalidate separates the tails of complete backends from the backends that fail validation. It
// checks only those reopened since startup, whose storage may be a different one now (rule S8).
func (d *inDoubt) revalidate(ctx context.Context, tails []tail) (intact []tail, lacking []*backend) {
	m := d.m
	must := m.ledger.checkpoint.latest()
	if must == nil {
		must = m.membership().Last
	}
	for _, t := range tails {
		s := t.voter.session
		if !m.started || s.b.snapshot().state == StateInSync {
			intact = append(intact, t)
			continue
		}
		reason, err := onWorker(ctx, m, "inspect", s, func(ctx context.Context) (string, error) {
			if reason, err := m.membership().lacks(ctx, s.storage, must); reason != "" || err != nil {
				return reason, err
			}
			return s.rewrittenAmong(ctx, m.membership().Backends.InSync())
		})
		if err == nil && reason == "" && s.b.lacksBlobsOf(tails) {
			reason = blobDirReplaced
		}
		if err == nil && reason == "" {
			intact = append(intact, t)
			continue
		}
		if err == nil {
			err = fmt.Errorf("%s is no longer complete: %s", s.storage.Name(), reason)
		}
		m.ledger.seen[s.b] = t.last
		s.fault(err)
		lacking = append(lacking, s.b)
	}
	return intact, lacking
}

// floor returns how many backends must stay in the in-sync set (rule S2). After a first or forced
// start the set may be smaller than StartQuorum, and then must not shrink.
func (m *Mirror) floor() int {
	return max(1, min(m.tunables().StartQuorum, m.membership().Backends.CountInSync()))
}

// checkAcknowledged verifies that a responding backend holds everything that clients have seen
// (rule P2). It must succeed before any backend leaves the record.
func (d *inDoubt) checkAcknowledged(tails []tail) error {
	seen := d.m.view.Load().last
	if slices.ContainsFunc(tails, func(t tail) bool { return t.last >= seen }) {
		return nil
	}
	return fmt.Errorf("all reachable backends end before the last acknowledged transaction %v", seen)
}

// rollForward copies the trailing transactions, in order, to the backends that lack them (rule L5).
func (d *inDoubt) rollForward(ctx context.Context, tails, behind []tail) error {
	keep := d.longest(tails)
	source := keep.voter.session
	for _, t := range behind {
		copyTail := func(ctx context.Context, target guard.Direct) (struct{}, error) {
			last, w := t.last, logcopy.NewWriter(target.Storage(), false)
			for txn, err := range source.storage.Iterate(ctx, last+1, keep.last) {
				if err != nil {
					return struct{}{}, &iterationError{source, err}
				}
				if _, err = w.Append(ctx, txn, last); err == nil {
					err = w.Flush(ctx) // no finish may be in flight if the source fails next
				}
				if err != nil {
					return struct{}{}, err
				}
				last = txn.TID
			}
			return struct{}{}, nil
		}
		_, err := writeOnWorker(ctx, d.m, "roll forward", t.voter.session, copyTail)
		if failed, ok := errors.AsType[*iterationError](err); ok && ctx.Err() == nil {
			failed.session.fault(failed)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// publish makes the equal tails visible, and notifies the subscribers of the new transactions.
func (d *inDoubt) publish(ctx context.Context, tails []tail) error {
	m := d.m
	last := tails[0].last
	sessions := make([]*session, len(tails))
	for i, t := range tails {
		sessions[i] = t.voter.session
		m.oids.Raise(t.oid)
	}
	if err := m.tids.Claim(ctx, last); err != nil && !m.ledger.full.skips(err) {
		return err
	}
	fresh, err := tails[0].voter.session.invalidationsThrough(ctx, last)
	if err != nil {
		return err
	}
	d.unresolved = nil
	clear(d.tids)
	d.pending.Store(false)
	m.committed.Add(int64(len(fresh)))
	m.confirmInSync(sessions, last)
	for _, inv := range fresh {
		m.notify(inv)
	}
	return nil
}

// invalidationsThrough returns the invalidations for the transactions that become visible with
// last.
func (s *session) invalidationsThrough(ctx context.Context, last TID) ([]Invalidation, error) {
	old := s.m.view.Load().last
	if !s.m.started || last <= old {
		return nil, nil // there are no subscribers during startup
	}
	return onWorker(ctx, s.m, "read", s, func(ctx context.Context) (fresh []Invalidation, err error) {
		for txn, err := range s.storage.Iterate(loadhint.IgnoreBlobs(ctx), old+1, last) {
			if err != nil {
				return nil, err
			}
			inv := Invalidation{TID: txn.TID}
			for r, err := range txn.Records {
				if err != nil {
					return nil, err
				}
				inv.OIDs = append(inv.OIDs, r.OID)
			}
			slices.Sort(inv.OIDs)
			inv.OIDs = slices.Compact(inv.OIDs)
			fresh = append(fresh, inv)
		}
		return fresh, nil
	})
}

// reasons returns an error that explains why each of the backends is unavailable.
func (m *Mirror) reasons(backends []*backend) error {
	var errs *multierror.Error
	for _, b := range backends {
		errs = multi.Append(errs, fmt.Errorf("backend %s: %s", b.cfg.Name, b.bareReason()))
	}
	return errs.ErrorOrNil()
}

// bareReason returns why b is unavailable, without a leading backend name.
func (b *backend) bareReason() string {
	return strings.TrimPrefix(b.snapshot().reason, "backend "+b.cfg.Name+": ")
}

// add records that tid may exist on only some backends. Nothing commits until resolve has run.
func (d *inDoubt) add(tid TID, reason error) {
	d.tids[tid] = true
	d.markUnresolved(&OutcomeUnknownError{TID: tid, Err: reason})
}

// markUnresolved requires a resolve before the next commit.
func (d *inDoubt) markUnresolved(reason error) {
	d.unresolved = reason
	if d.pending.Swap(true) {
		return // the supervisors are already retrying, with backoff
	}
	for _, b := range d.m.backends {
		b.wake() // a supervisor resolves it even if there is no further commit
	}
}

// resolvePending resolves an unknown outcome or a foreign commit, unless a commit has done so
// already.
func (d *inDoubt) resolvePending() error {
	m := d.m
	if !d.foreign.Load() && !d.pending.Load() {
		return nil
	}
	if err := m.pipeline.lock(m.ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	if d.foreign.Swap(false) && d.unresolved == nil {
		d.unresolved = errors.New("a backend has a transaction that was written outside this mirror")
		d.pending.Store(true)
	}
	if d.unresolved == nil {
		return nil
	}
	err := d.resolve(m.ctx)
	if err != nil && !m.closing() {
		m.cfg.Logger.Warn("cannot compare backends yet", "err", err)
	}
	return err
}

// tail is the end of one backend's log, read under its commit lock.
type tail struct {
	voter  voter
	last   TID
	digest compare.Digest
	oid    OID // the backend's next oid, plus limits.OIDGap at startup
}

// inSyncSessions returns the live sessions of the backends that the record lists as in sync, and
// the listed backends that have none.
func (m *Mirror) inSyncSessions() (live []*session, dead []*backend) {
	for _, s := range m.snapshots() {
		switch {
		case !s.entry().InSync:
		case s.connected():
			live = append(live, s.session)
		default:
			dead = append(dead, s.backend)
		}
	}
	return live, dead
}

// lockAll acquires the commit locks of sessions and reads their tails. It locks in configured
// order, so that two mirrors cannot deadlock (rule M1).
func (m *Mirror) lockAll(ctx context.Context, sessions []*session) (tails []tail, failed []*backend) {
	horizon, starting := m.membership().PackHorizon, !m.started // read now: a late worker runs without the commit slot
	lock := func(ctx context.Context, s *session, d guard.Direct) (tail, error) {
		txn, err := d.Storage().Begin(ctx, Meta{})
		if err != nil {
			return tail{}, err
		}
		vote, err := txn.Vote(ctx)
		if err != nil {
			return tail{}, err
		}
		t := tail{voter: voter{session: s, txn: guard.Hold(txn), vote: vote}, last: vote.Last}
		log := d.Storage() // s.storage would extend the round for as long as a remote backend answers checks
		if starting {
			log = s.storage // it remembers the digest
		}
		var ok bool
		if t.digest, ok, err = compare.DigestAt(ctx, log, t.last); err == nil && t.last <= horizon {
			t.digest = compare.Digest{} // it was acknowledged, and may have lost records to a pack
		}
		if err == nil && !ok {
			err = lastTxnNotFound(s.storage, t.last)
		}
		var oids []OID
		if err == nil {
			oids, err = d.Storage().NewOIDs(ctx, 1)
		}
		if err != nil {
			txn.Abort(context.WithoutCancel(ctx))
			return t, err
		}
		if t.oid = oids[0]; starting && t.last != 0 && t.oid < MaxGivenOID-2*limits.OIDGap {
			t.oid += limits.OIDGap
		}
		return t, nil
	}
	late := func(t tail, d guard.Direct) { t.voter.txn.In(d).Abort(context.WithoutCancel(ctx)) }
	settings := m.tunables()
	for _, s := range sessions {
		lockOne := func(ctx context.Context, _ int, d guard.Direct) (tail, error) { return lock(ctx, s, d) }
		one := guard.NewRound(ctx, []*session{s}, lockOne, late)
		if starting { // a disk that opens but hangs on writes must not hold up a takeover
			one.Grace = silenceOf(settings.Timeouts.Vote)
			one.Need = max(settings.WriteQuorum, m.floor())
			one.Others = len(sessions) - len(failed) - 1
		}
		switch r := runRound(ctx, m, "lock", one, settings.Timeouts.Vote)[0]; {
		case r.Err == nil:
			tails = append(tails, r.Value)
		case ctx.Err() == nil:
			s.fault(r.Err)
			failed = append(failed, s.b)
		}
	}
	return tails, failed
}

// checkRemaining verifies, under their commit locks, that at least quorum in-sync backends other
// than leaving respond and end at the visible tid (rules C4, M2).
func (m *Mirror) checkRemaining(ctx context.Context, leaving []*backend, quorum int) error {
	live, _ := m.inSyncSessions()
	live = slices.DeleteFunc(live, func(s *session) bool { return slices.Contains(leaving, s.b) })
	tails, failed := m.lockAll(ctx, live)
	voters := make([]voter, 0, len(tails))
	last := m.view.Load().last
	for _, t := range tails {
		voters = append(voters, t.voter)
		if t.last != last {
			failed = append(failed, t.voter.session.b)
		}
	}
	defer m.abortAll(ctx, voters)
	if err := ctx.Err(); err != nil {
		return err
	}
	if need := max(1, quorum); len(live)-len(failed) < need {
		return &UnavailableError{InSync: len(live) - len(failed), Need: need, Err: m.reasons(failed)}
	}
	return nil
}

// compareTails returns the backends that lack only trailing transactions of this mirror, and those
// that must leave the in-sync set. An error means that the comparison failed.
func (d *inDoubt) compareTails(ctx context.Context, tails []tail) (behind, bad []tail, err error) {
	keep, seen := d.longest(tails), d.m.view.Load().last
	for _, t := range tails {
		if t.last == keep.last && t.digest == keep.digest {
			continue
		}
		missing, reason, err := d.missing(ctx, t, keep)
		switch {
		case err != nil:
			return nil, nil, err
		case t.last < seen:
			reason = fmt.Errorf("log ends at %v, before the last acknowledged transaction %v", t.last, seen)
		case reason == nil && missing > limits.PipelineDepth:
			reason = fmt.Errorf("log ends at %v, more than %d transactions behind the other backends", t.last, limits.PipelineDepth)
		case reason == nil:
			behind = append(behind, t)
			continue
		}
		d.m.ledger.seen[t.voter.session.b] = t.last
		t.voter.session.fault(reason)
		bad = append(bad, t)
	}
	return behind, bad, nil
}

// longest returns the tail to keep. A foreign transaction counts only if all backends have it (rule
// S5), except at startup, when selectLog has already compared the logs.
func (d *inDoubt) longest(tails []tail) tail {
	var keep *tail
	for i := range tails {
		t := &tails[i]
		if !d.ours(t.last) && !allTailsEqual(tails, *t) {
			continue
		}
		if keep == nil || t.last > keep.last || t.last == keep.last && countTails(tails, *t) > countTails(tails, *keep) {
			keep = t
		}
	}
	if keep == nil {
		return tails[0] // all tails are foreign, so keep the first configured backend
	}
	return *keep
}

// ours reports whether this mirror may have committed the trailing transaction tid. After startup,
// it knows exactly which transactions are in doubt.
func (d *inDoubt) ours(tid TID) bool {
	return !d.m.started || d.tids[tid] || tid <= d.m.view.Load().last
}

func allTailsEqual(tails []tail, t tail) bool { return countTails(tails, t) == len(tails) }

// countTails returns how many of tails equal t.
func countTails(tails []tail, t tail) (n int) {
	for _, o := range tails {
		if o.last == t.last && o.digest == t.digest {
			n++
		}
	}
	return n
}

// missing counts, up to limits.PipelineDepth+1, the transactions that keep has after the end of
// short. reason is set if the log of short is not a prefix of the log of keep, and err if keep
// cannot be read.
func (d *inDoubt) missing(ctx context.Context, short, keep tail) (n int, reason, err error) {
	if short.last >= keep.last {
		return 0, fmt.Errorf("last transaction is %v, but %v on the other backends", short.last, keep.last), nil
	}
	source, horizon := keep.voter.session, d.m.membership().PackHorizon
	n, err = onWorker(ctx, d.m, "compare", source, func(ctx context.Context) (n int, err error) {
		d, ok, err := compare.DigestAt(ctx, source.storage, short.last)
		if short.last <= horizon {
			d = compare.Digest{}
		}
		if err != nil || !ok || d != short.digest {
			return -1, err
		}
		for _, err := range source.storage.Iterate(loadhint.HeadersOnly(ctx), short.last+1, keep.last) {
			if n++; err != nil || n > limits.PipelineDepth {
				return n, err
			}
		}
		return n, nil
	})
	if n < 0 {
		reason = fmt.Errorf("last transaction %v differs from the log of the other backends", short.last)
	}
	return n, reason, err
}

// lastTxnNotFound returns the error for a storage that cannot find its last transaction by its tid.
func lastTxnNotFound(s Storage, last TID) error {
	if _, err := Can[storage.Remote](s); err == nil {
		return fmt.Errorf("storage %s: last transaction %v cannot be found by its id; %s", s.Name(), last, logcopy.StepsBackHint)
	}
	return &CorruptError{Storage: s.Name(), Offset: -1, TID: last, Reason: "the last transaction is not in the log"}
}
