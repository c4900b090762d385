package gateway

// A restore changes the history of some storages between two terms. Only their clients must verify their caches,
// so the service replaces those storages, and keeps the clients of the others (rule W17).

import (
	"context"
	"errors"
	"slices"

	"golang.org/x/sync/errgroup"
)

var errEnding = errors.New("the server is stopping")

// storages returns the current storages, in a constant order. The caller must not modify the slice.
func (v *service) storages() []*servedStorage { return *v.served.Load() }

// canRenew reports whether err concerns only the clients of s. A transaction that has voted in s could
// otherwise finish in another storage alone.
func (s *servedStorage) canRenew(err error) bool {
	gap, ok := errors.AsType[*gapError](err)
	v := s.service
	hasOtherClients := v.g.current.Load() == v && len(v.storages()) > 1
	if !ok || gap.reason != "" || !hasOtherClients {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.view.Load().state.Drained && len(s.claimsLocked()) == 0 && len(s.finishes) == 0
}

// leadStorage is [servedStorage.lead] for the i-th storage, or for its replacement.
func (v *service) leadStorage(ctx context.Context, i int, leader *Leader) error {
	s := v.storages()[i]
	gap := s.lead(ctx, leader)
	if !s.canRenew(gap) {
		return gap
	}
	next := v.retire(s, gap)
	err := next.lead(ctx, leader)
	if err == nil {
		err = v.install(i, next)
	}
	if err != nil {
		next.unsubscribeFromLeader()
	}
	return err
}

// followStorage is [servedStorage.follow] for the i-th storage and its replacements.
func (v *service) followStorage(ctx context.Context, i int) error {
	s := v.storages()[i]
	err := s.follow(ctx)
	for s.canRenew(err) {
		gap, next := err, v.retire(s, err)
		group, ctx := errgroup.WithContext(ctx)
		group.Go(func() error { return next.follow(ctx) })
		group.Go(func() error { return v.installWhenFollowing(ctx, i, next) })
		s, err = next, group.Wait()
		if incomplete := v.storages()[i] != next || next.ctx.Err() != nil; incomplete {
			v.closeListeners()
			v.cancel() // no other role may continue the service
			return gap
		}
	}
	return err
}

func (v *service) installWhenFollowing(ctx context.Context, i int, next *servedStorage) error {
	if _, err := next.awaitLeader(ctx); err != nil {
		return err
	}
	stop := context.AfterFunc(ctx, next.cancel) // the server reads the log, which needs the leader
	err := v.install(i, next)
	if !stop() {
		next.cancel() // before the caller looks
	}
	return err
}

// retire disconnects the clients of s, and returns its replacement. New clients wait until that is installed.
func (v *service) retire(s *servedStorage, reason error) *servedStorage {
	v.g.log.Warn("disconnecting the clients of one storage", "storage", s.name, "reason", reason)
	s.cancel()
	v.renewing.Lock()
	defer v.renewing.Unlock()
	if !v.ending {
		_ = v.server.Suspend(s.ctx, s.name) // no transaction has voted
	}
	next := newServedStorage(v, s.name)
	next.leader.Term = s.newestTerm() // rule W7
	return next
}

// install serves next, which has a leader, in place of the retired i-th storage.
func (v *service) install(i int, next *servedStorage) error {
	v.renewing.Lock()
	defer v.renewing.Unlock()
	if v.ending {
		return errEnding
	}
	next.linkMonitor()
	if err := v.server.Resume(next.name, next); err != nil {
		return err
	}
	all := slices.Clone(v.storages())
	all[i] = next
	v.served.Store(&all)
	v.wake()
	return nil
}

// endRenewals must precede the server's shutdown, which may not overlap with one.
func (v *service) endRenewals() {
	v.renewing.Lock()
	defer v.renewing.Unlock()
	v.ending = true
}

// syncStorage is [servedStorage.sync] for the i-th storage. It waits for the replacement of a retired one.
func (v *service) syncStorage(ctx context.Context, i int) error {
	for {
		s := v.storages()[i]
		if err := s.sync(ctx, false); err == nil || s.ctx.Err() == nil {
			return err
		}
		if err := v.waitUntil(ctx, func() bool { return v.storages()[i] != s }); err != nil {
			return err
		}
	}
}
