package raidstorage

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
)

// Equal ends prove equal logs only for a log that was appended to. One that another program has rewritten is compared
// whole (rule S15) on each way into service: a start, a recovery, and the reopening of a suspect backend.
//
// The backend reports the rewrite until the mirror trusts its log. If the mirror does so without an unchanged backend to
// compare with, the other backends get the flag MissedRewrite, and their whole logs are compared when they return.

// maxComparedAtStart is the size up to which a start compares a log that it could leave to a recovery. That is
// quicker than the recovery, and raises no alarm.
const maxComparedAtStart = 8 << 20

const rewrittenReason = "another program has rewritten its log"

// isRewritten reports whether s is marked as rewritten.
func (s *session) isRewritten(ctx context.Context) (bool, error) {
	c, err := s.askCoverage(ctx)
	return c.Rewritten, err
}

// askCoverage returns the zero value for a backend that keeps no sums. It also updates s.coverage, so that
// the first reads after a start come from the most trusted backend (rule R9).
func (s *session) askCoverage(ctx context.Context) (sumkeeper.Coverage, error) {
	c, err := s.storage.Coverage(ctx)
	if errors.Is(err, errors.ErrUnsupported) {
		return sumkeeper.Coverage{}, nil
	}
	if err == nil {
		s.coverage.Store(&c)
	}
	return c, err
}

// trust removes that mark. After a failure, the log is compared once more.
func (s *session) trust(ctx context.Context) { s.trustAs(ctx, false) }

func (s *session) trustAs(ctx context.Context, chosen bool) {
	if err := s.storage.Trust(ctx, chosen); err != nil && !errors.Is(err, errors.ErrUnsupported) {
		s.m.cfg.Logger.Warn("cannot record that a rewritten log was compared", "backend", s.Name(), "err", err)
	}
}

// compareWhole compares s with other up to through.
func (s *session) compareWhole(ctx context.Context, other *session, through TID) (*compare.Difference, error) {
	s.m.cfg.Logger.Info("comparing whole logs, because another program has rewritten one", "backend", s.Name(), "with", other.Name())
	return compare.Whole(ctx, s.m.env(), s, other, through)
}

// hasTID reports whether s has a transaction with that id. A rewritten log that ends there has no commits of its own.
func (s *session) hasTID(ctx context.Context, tid TID) (bool, error) {
	found, _, err := compare.FirstFrom(ctx, s.storage, tid, tid)
	return tid != 0 && found == tid, err
}

// findRewritten sets st.coverage, st.rewritten and st.withoutSums for the open backends. One that cannot answer is faulted.
func (st *startup) findRewritten(ctx context.Context) {
	var open []*session
	for _, snap := range st.m.snapshots() {
		if snap.connected() {
			open = append(open, snap.session)
		}
	}
	ask := func(ctx context.Context, i int, _ guard.Direct) (sumkeeper.Coverage, error) {
		return open[i].askCoverage(ctx)
	}
	st.rewritten, st.withoutSums = make(map[*session]bool), make(map[*session]bool)
	st.coverage = make(map[*session]sumkeeper.Coverage)
	for i, r := range round(ctx, st.m, "inspect", open, st.m.tunables().Timeouts.Vote, ask) {
		if r.Err != nil && ctx.Err() == nil {
			open[i].fault(r.Err)
		} else if r.Value.Rewritten {
			st.rewritten[open[i]] = true
		} else if r.Value.OpenedWithoutSums {
			st.withoutSums[open[i]] = r.Value.OpenedWithoutBlobSums
		}
		if r.Err == nil {
			st.coverage[open[i]] = r.Value
		}
		st.summed = st.summed || r.Value.Bytes > 0
	}
}

func (st *startup) isRewritten(c candidate) bool { return st.rewritten[c.s] }

// vetRewritten returns intact without the rewritten backends that differ or are left to a recovery, and removes those
// from the in-sync set of next.
// The start itself compares a log that is small or has later commits, and every log if automatic recovery is off or
// the unchanged backends are too few for commits.
func (st *startup) vetRewritten(ctx context.Context, next *membership, intact []candidate) ([]candidate, error) {
	trusted := slices.DeleteFunc(slices.Clone(intact), st.isRewritten)
	if len(trusted) == 0 && len(intact) < next.Backends.CountInSync() {
		for _, c := range intact {
			c.s.b.setCause(errors.New(rewrittenReason + ", and no unchanged backend is available for a comparison"))
		}
		return nil, st.refuse(ctx, &UnavailableError{Need: st.floor(next.Backends.InSync())})
	}
	if len(trusted) == 0 {
		next.beginGeneration(opening.Origin{}, longestLog(intact).end())
		if err := st.checkRewrittenAlike(ctx, intact); err != nil {
			return nil, err
		}
		return intact, st.checkBlobsAlike(ctx, next, intact)
	}
	if st.haveLostSums(trusted) {
		next.beginGeneration(opening.Origin{}, longestLog(intact).end())
	}
	witness := longestLog(trusted)
	canServe := len(trusted) >= max(st.m.floor(), st.m.tunables().WriteQuorum) && st.m.cfg.AutoRecover == AutoRecoverOn
	for _, c := range intact {
		if !st.isRewritten(c) {
			continue
		}
		isAhead := c.withoutCovering().end() > witness.withoutCovering().end() // commits to the others would diverge from it (rule S9)
		if _, bytes := compare.SizeOf(ctx, c.s); canServe && !isAhead && bytes > maxComparedAtStart {
			st.excludeRewritten(next, c, rewrittenReason+", which must be compared with the other backends")
			continue
		}
		switch d, err := st.differenceOf(ctx, c, witness); {
		case err != nil:
			return nil, err
		case d == nil:
		case isAhead && c.end() > st.lastOwnTID():
			return nil, st.refuseRewritten(ctx, intact, c, d)
		default:
			st.excludeRewritten(next, c, rewrittenReason+", and "+d.What)
		}
	}
	trusted = slices.DeleteFunc(slices.Clone(intact), func(c candidate) bool { return !next.Backends.IsInSync(c.name()) })
	if need := st.floor(next.Backends.InSync()); next.Backends.CountInSync() < need {
		return nil, st.refuse(ctx, &UnavailableError{InSync: len(trusted), Need: need})
	}
	return trusted, nil
}

func (st *startup) excludeRewritten(next *membership, c candidate, reason string) {
	st.m.cfg.Logger.Warn("in-sync backend failed startup validation", "backend", c.name(),
		"location", c.s.storage.Name(), "reason", reason)
	st.exclude(next, c, reason)
}

// checkRewrittenAlike refuses the start if one of all was rewritten, and differs from another.
func (st *startup) checkRewrittenAlike(ctx context.Context, all []candidate) error {
	keep := longestLog(all)
	for _, c := range all {
		if c.s == keep.s || !st.isRewritten(c) && !st.isRewritten(keep) {
			continue
		}
		d, err := st.differenceOf(ctx, keep, c)
		switch {
		case err != nil:
			return err
		case d != nil && st.isRewritten(c):
			return st.refuseRewritten(ctx, all, c, d)
		case d != nil:
			return st.refuseRewritten(ctx, all, keep, d)
		}
	}
	return nil
}

// vetFirst applies the rule to the in-sync backends of a first start.
func (st *startup) vetFirst(ctx context.Context, next *membership) error {
	if len(st.rewritten) == 0 {
		return nil
	}
	in, _ := st.inspect(ctx, next.Backends.InSync())
	if len(in) < next.Backends.CountInSync() {
		return st.refuseFirst(ctx, "a backend has failed during the first start", ctx.Err())
	}
	st.markMissedRewrite(next)
	return st.checkRewrittenAlike(ctx, in)
}

// differenceOf compares the common part of two logs. A backend that fails is faulted, unless it is merely damaged.
func (st *startup) differenceOf(ctx context.Context, c, other candidate) (*compare.Difference, error) {
	d, err := c.s.compareWhole(ctx, other.s, min(c.withoutCovering().end(), other.withoutCovering().end()))
	if isUnreadable(err) {
		return &compare.Difference{What: "the comparison has failed: " + err.Error()}, nil
	}
	for _, s := range []*session{c.s, other.s} {
		if ctx.Err() == nil && compare.Blames(err, s.Name()) {
			s.fault(err)
		}
	}
	return d, err
}

// markMissedRewrite sets MissedRewrite for the other backends if only rewritten ones are in sync.
func (st *startup) markMissedRewrite(next *membership) {
	inSync := next.Backends.InSync()
	unchanged := slices.Clone(inSync)
	for s := range st.rewritten {
		unchanged = withoutNames(unchanged, s.Name())
	}
	if len(unchanged) == 0 {
		next.suspectRewrite()
		if !st.decided && !st.m.cfg.Restored {
			st.m.cfg.Logger.Warn("serving a rewritten log that no unchanged backend confirms",
				"backends", inSync, "hint", "run zeoraid verify before the next pack")
		}
	}
}

// suspectRewrite has the whole log of each backend compared before it joins.
func (m *membership) suspectRewrite() {
	m.Backends.EditAll(func(e *roster.Entry) { e.MissedRewrite = true })
}

// trustServing trusts the rewritten and the bare backends with which the mirror has started.
func (st *startup) trustServing(ctx context.Context, isForced bool) {
	marked := maps.Clone(st.withoutSums)
	maps.Copy(marked, st.rewritten)
	for s := range marked {
		if s.serves() && !st.m.ledger.unstored.Load() {
			s.trustAs(ctx, isForced)
		}
	}
}

// vetReopened compares s, which has been reopened while it is in the in-sync set, if it was rewritten.
// The caller must not hold the commit slot. Only rewrittenAmong draws the consequence.
func (s *session) vetReopened(ctx context.Context) {
	if rewritten, _ := s.isRewritten(ctx); !rewritten {
		return
	}
	if s.m.membership().Backends.CountInSync() == 1 {
		s.trustAlone(ctx)
		return
	}
	live, _ := s.m.inSyncSessions()
	for _, other := range live {
		if rewritten, err := other.isRewritten(ctx); rewritten || err != nil {
			continue
		}
		if d, err := s.compareWhole(ctx, other, s.m.view.Load().last); d == nil && err == nil {
			s.trust(ctx)
		}
		return
	}
}

// trustAlone trusts the only in-sync backend, as a start would.
func (s *session) trustAlone(ctx context.Context) {
	m := s.m
	if m.pipeline.lock(ctx) != nil {
		return
	}
	defer m.pipeline.unlock()
	if m.ledger.epochLost {
		return
	}
	err := m.ledger.update(ctx, s.Name()+": "+rewrittenReason, func(next *membership) {
		next.beginGeneration(opening.Origin{}, m.view.Load().last)
		next.suspectRewrite()
	})
	if err == nil {
		s.trust(ctx)
	}
}

// rewrittenAmong returns why the reopened s may not serve beside the other backends in inSync, or "".
func (s *session) rewrittenAmong(ctx context.Context, inSync []string) (reason string, _ error) {
	rewritten, err := s.isRewritten(ctx)
	if rewritten && len(inSync) > 1 {
		reason = rewrittenReason + ", and no unchanged backend confirms it; put the original file back, or restart the server"
	}
	return reason, err
}
