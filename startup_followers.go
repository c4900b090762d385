package raidstorage

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
)

// The membership record can itself be outdated, as when an old disk returns with the state directory. It may then call
// the only current backend asynchronous. A follower gets only visible transactions, so one that is ahead of the
// selected log reveals that (rule S4).

// followerSilence is how long startup waits for a local follower that makes no progress, because its disk may hang.
const followerSilence = 2 * time.Second

// followersAhead returns the local followers that have later commits than keep.
func (st *startup) followersAhead(ctx context.Context, keep candidate) (ahead []candidate, err error) {
	for _, c := range st.inspectFollowers(ctx) {
		e := c.entry()
		if c.withoutCovering().end() <= max(keep.end(), e.Tail.Through, e.Overruled, e.Told) {
			continue
		}
		own, err := st.holdsMore(ctx, c, keep, st.lastOwnTID())
		if err != nil {
			return nil, err
		}
		if own {
			ahead = append(ahead, c)
		}
	}
	return ahead, ctx.Err()
}

// inspectFollowers reads the tails of the local followers that the record knows, concurrently. It leaves those
// that fail or are slow to their supervisors. It does not open a disabled one, whose files an operator may be using.
func (st *startup) inspectFollowers(ctx context.Context) []candidate {
	ctx, cancel := context.WithTimeout(ctx, st.m.tunables().Timeouts.Open) // one may be rebuilding its index
	defer cancel()
	found := make([]candidate, len(st.m.backends))
	var group sync.WaitGroup
	for i, b := range st.m.backends {
		e := b.entry()
		isFollower := e.Role.Actual == RoleAsync && b.snapshot().role.Actual == RoleAsync
		if !b.cfg.Local || !isFollower || e.New || e.Disabled || b.identityChanged() {
			continue
		}
		group.Go(func() {
			if c, err := b.inspectFollower(ctx); err == nil {
				found[i] = c
			}
		})
	}
	group.Wait()
	return slices.DeleteFunc(found, func(c candidate) bool { return c.last == nil })
}

// inspectFollower opens b without creating it, and reads its tail. The storage stays open for the supervisor.
func (b *backend) inspectFollower(ctx context.Context) (c candidate, err error) {
	ctx, cancel := deadline.WithTimeout(ctx, followerSilence)
	defer cancel()
	if c.s, err = b.ensureOpen(opening.WithMustExist(ctx, true), byStartup); err != nil {
		return c, err
	}
	if c.last, err = lastOf(ctx, c.s); err != nil {
		return c, err
	}
	c.covered, err = coveredBy(ctx, c.s, c.last)
	return c, err
}
