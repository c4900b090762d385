package raidstorage

// Resolve makes the backends in sync equal before anything is served: at start-up,
// after a commit of unknown outcome, and when last tids turn out to differ
// (docs/rules.md S1-S6, model section "Start-up / RESOLVE"):
//
//	move the epoch, if a change of the record may still be under way (S1, F3)
//	lock all of I by the vote of an empty transaction
//	those that fail leave the record, but not below StartQuorum (S2)
//	all tails equal: that is the visible state; free the locks; serve (S4)
//	a tail that is a beginning of the longest: roll it forward (S5) and start over;
//	it may lack what was in flight (pipeline.go, L5)
//	tails that part: keep the longest, drop the rest (S6; tie: what most have, then
//	the first configured, since neither was acknowledged)
//
// The commit slot is held throughout, so that no commit of this front-end runs; the
// locks wait for, or outlive, what a dead one left behind. A roll-forward cannot run
// under the lock, being a transaction of its own: it checks under its own lock that
// the target still ends where the plan says (S7).
//
// Crash points: every step leaves either a record that names fewer backends, or one
// more backend with the trailing transaction; start-up begins again from there.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/hashicorp/go-multierror"

	"github.com/zeoraid/raidstorage/internal/logcopy"
	"github.com/zeoraid/raidstorage/internal/multi"
)

// resolveAttempts bounds how often resolve starts over. Each turn either ends,
// drops a backend or rolls one forward.
const resolveAttempts = 16

// inDoubt are what has to be settled before the next commit.
type inDoubt struct {
	m *Mirror
	// Guarded by the commit slot:
	unresolved error        // why the tails must be compared (rule C6)
	tids       map[TID]bool // transactions of ours whose finish was sent and not confirmed

	foreign atomic.Bool // a backend told of a transaction that this mirror did not make
	pending atomic.Bool // unresolved was set and nobody may come to settle it

	// stopped is why commits are stopped until an operator decides (rule C4). failing is why the
	// last resolve failed; nothing commits until one succeeds. Both change with the commit slot
	// held, and are cleared by the transition that repairs the backends' states.
	stopped atomic.Pointer[ContradictionError]
	failing atomicError
}

// resolve settles what is in doubt. On an error m.unresolved stays set and nothing
// may be committed.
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

// recordFailure has Status tell of err, if it is one, until resolve succeeds.
func (d *inDoubt) recordFailure(ctx context.Context, err error) error {
	if err != nil && ctx.Err() == nil {
		d.failing.swap(err)
	}
	return err
}

// resolveOnce makes one turn; done is false if another one may get further.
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

// revalidate returns the tails of those that hold what a whole copy must, as far as they
// were opened since the mirror started: a storage that comes back may be another one (S8).
func (d *inDoubt) revalidate(ctx context.Context, tails []tail) (intact []tail, lacking []*backend) {
	m := d.m
	must := m.ledger.checkpoint.latest()
	if must == nil {
		must = m.ledger.current().Last
	}
	for _, t := range tails {
		s := t.voter.session
		if !m.started || s.b.snapshot().state == StateInSync {
			intact = append(intact, t)
			continue
		}
		reason, err := onWorker(ctx, m, "inspect", s, func(ctx context.Context) (string, error) {
			return m.ledger.current().lacks(ctx, s.timed, must)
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

// floor is how many backends must stay in the record (S2). A record that names fewer
// than StartQuorum, after a first or a forced start, keeps those.
func (m *Mirror) floor() int {
	return max(1, min(m.tunables().StartQuorum, len(m.ledger.current().InSync)))
}

// checkAcknowledged makes sure that some backend that answers has all that clients have seen
// (P2), before any other leaves the record.
func (d *inDoubt) checkAcknowledged(tails []tail) error {
	seen := d.m.view.Load().last
	if slices.ContainsFunc(tails, func(t tail) bool { return t.last >= seen }) {
		return nil
	}
	return fmt.Errorf("all reachable backends end before the last acknowledged transaction %v", seen)
}

// rollForward copies the trailing transactions to those that lack them, in order (L5).
func (d *inDoubt) rollForward(ctx context.Context, tails, behind []tail) error {
	keep := d.longest(tails)
	source := keep.voter.session
	for _, t := range behind {
		_, err := onWorker(ctx, d.m, "roll forward", t.voter.session, func(ctx context.Context) (struct{}, error) {
			last, w := t.last, logcopy.NewWriter(t.voter.session.storage, false)
			for txn, err := range source.timed.Iterate(ctx, last+1, keep.last) {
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
		})
		if failed, ok := errors.AsType[*iterationError](err); ok && ctx.Err() == nil {
			failed.session.fault(failed)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// publish makes the equal tails the visible state and tells of what is new.
func (d *inDoubt) publish(ctx context.Context, tails []tail) error {
	m := d.m
	last := tails[0].last
	sessions := make([]*session, len(tails))
	for i, t := range tails {
		sessions[i] = t.voter.session
		m.oids.raise(t.oid)
	}
	if err := m.tids.claim(ctx, last); err != nil {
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

// invalidationsThrough lists the transactions that become visible with last.
func (s *session) invalidationsThrough(ctx context.Context, last TID) ([]Invalidation, error) {
	old := s.m.view.Load().last
	if !s.m.started || last <= old {
		return nil, nil // at start-up there is nobody to tell
	}
	return onWorker(ctx, s.m, "read", s, func(ctx context.Context) (fresh []Invalidation, err error) {
		for txn, err := range s.timed.Iterate(ctx, old+1, last) {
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

// reasons says why backends are not there.
func (m *Mirror) reasons(backends []*backend) error {
	var errs *multierror.Error
	for _, b := range backends {
		errs = multi.Append(errs, fmt.Errorf("backend %s: %s", b.cfg.Name, b.bareReason()))
	}
	return errs.ErrorOrNil()
}

// bareReason says why b is not there, without its name, which most errors of it have.
func (b *backend) bareReason() string {
	return strings.TrimPrefix(b.snapshot().reason, "backend "+b.cfg.Name+": ")
}

// add notes that tid may be on some backends and not on others: nothing is
// committed before resolve has looked.
func (d *inDoubt) add(tid TID, reason error) {
	d.tids[tid] = true
	d.markUnresolved(&OutcomeUnknownError{TID: tid, Err: reason})
}

// markUnresolved notes that resolve has to look before anything is committed.
func (d *inDoubt) markUnresolved(reason error) {
	d.unresolved = reason
	if d.pending.Swap(true) {
		return // they know, and wait between their attempts
	}
	for _, b := range d.m.backends {
		b.wake() // a supervisor resolves it even if nobody commits
	}
}

// resolvePending resolves an unknown outcome, or a foreign commit, that no commit has
// come to resolve.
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
