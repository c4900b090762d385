package raidstorage

import (
	"context"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/deadline"
)

// first makes the first record (S3): all full backends are there, and those that
// are not equal to the newest are a beginning of it.
func (st *starting) first(ctx context.Context) error {
	m := st.m
	st.promoteForced()
	away := slices.ContainsFunc(m.full(), func(b *backend) bool { return b.snapshot().session == nil && !b.notForced() })
	source, err := st.newest(ctx)
	if err != nil {
		return err
	}
	if away || source == nil {
		return st.refuseFirst(ctx, "all backends must be reachable at the first start: check that each disk is mounted and each server is running", nil)
	}
	next := Membership{Mirror: newMirrorID()}.next(m.now(), "first start")
	next.Members = m.names() // none of them is new: they are compared here
	next.fit(m.backends, nil)
	next.Forced = st.force()
	equal := make([]bool, len(m.backends))
	group, groupCtx := errgroup.WithContext(ctx)
	for i, snap := range m.snapshots() {
		if snap.session != nil && snap.role.Actual == RoleFull {
			group.Go(func() (err error) {
				equal[i], err = st.equalToSource(groupCtx, snap.session, source)
				return err
			})
		}
	}
	if err := group.Wait(); isA[*DivergedError](err) {
		return st.refuseFirst(ctx, "the backends do not share one transaction log; an operator must choose one", err)
	} else if err != nil {
		return err
	}
	for i, b := range m.backends {
		if equal[i] {
			next.InSync = append(next.InSync, b.cfg.Name)
		}
	}
	if err := st.overruleReplicas(ctx, &next, source); err != nil {
		return err
	}
	log := copyOf{s: source}
	if log.last, err = lastOf(ctx, source); err == nil {
		next.Last = log.last // all in sync are equal to it
		err = st.landmarks(ctx, &next, nil, log)
	}
	if err != nil {
		return err
	}
	if err := m.ledger.set(ctx, next); err != nil {
		return err
	}
	if err := m.doubts.resolve(ctx); err != nil {
		return st.refuse(ctx, err)
	}
	m.ledger.madeByHand = len(next.InSync) > 1 && log.last != nil
	return nil
}

// notForced tells whether Force names others than b.
func (b *backend) notForced() bool {
	return len(b.m.cfg.Force) > 0 && !slices.Contains(b.m.cfg.Force, b.cfg.Name)
}

// newest returns the backend to start from: the one with the greatest last tid, of
// those that Force names if it names any.
func (st *starting) newest(ctx context.Context) (*session, error) {
	var source *session
	var newest TID
	for _, b := range st.m.full() {
		s := b.snapshot().session
		if b.notForced() || s == nil {
			continue
		}
		last, err := s.timely.LastTID(ctx)
		if err != nil {
			return nil, &BackendError{Backend: b.cfg.Name, Op: "last tid", Err: err}
		}
		if source == nil || last > newest || last == newest && source.b.lacksBlobs(st.m.ledger.current()) && !b.lacksBlobs(st.m.ledger.current()) {
			source, newest = s, last
		}
	}
	return source, nil
}

// equalToSource tells whether s holds the same log as source. A shorter one that is
// a beginning of it is not equal, and no error; with Force anything goes, since a
// recovery will look again.
func (st *starting) equalToSource(ctx context.Context, s, source *session) (bool, error) {
	if s == source {
		return true, nil
	}
	end, err := source.timely.LastTID(ctx)
	if err != nil {
		return false, &BackendError{Backend: source.b.cfg.Name, Op: "last tid", Err: err}
	}
	c, err := compare.LastCommon(ctx, s.timely, source.timely, end, false)
	if err != nil {
		return false, &BackendError{Backend: s.b.cfg.Name, Op: "compare", Err: err}
	}
	apart := c.Shared == 0 && !c.Empty && c.Last != 0 // a pack has left nothing in common
	switch {
	case (c.Extra > 0 || apart) && s.b.notForced():
		return false, nil
	case c.Extra > 0:
		return false, &DivergedError{Backend: s.b.cfg.Name, Common: c.Last, First: c.First}
	case apart:
		return false, &DivergedError{Backend: s.b.cfg.Name, First: c.Last}
	}
	// Packed apart: a recovery will compare their objects (V1).
	if c.TargetHorizon != c.SourceHorizon || !st.sameSize(ctx, s, source) {
		return false, nil
	}
	return c.First == 0 && !s.b.notForced() && (!s.b.lacksBlobs(st.m.ledger.current()) || source.b.lacksBlobs(st.m.ledger.current())), nil
}

// sameSize tells whether two storages have the same number of objects, as far as they
// know.
func (st *starting) sameSize(ctx context.Context, sessions ...*session) bool {
	var counts []int64
	for _, s := range sessions {
		if sizer, err := Can[Sizer](s.storage); err == nil {
			if n, err := deadline.Call(ctx, deadline.Policy{Timeout: st.m.readTimeout()}, func(ctx context.Context) (int64, error) {
				n, _, err := sizer.Size(ctx)
				return n, err
			}); err == nil {
				counts = append(counts, n)
			}
		}
	}
	return len(counts) < len(sessions) || slices.Min(counts) == slices.Max(counts)
}
