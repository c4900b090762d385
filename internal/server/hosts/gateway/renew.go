package gateway

// A restore changes the history of some storages between two terms. Only their clients must verify their caches,
// so the service replaces those storages, and keeps the clients of the others (rule W17). It does the same with a
// storage that the leader has stopped serving while it serves others (rule W19).

import (
	"context"
	"errors"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/zeoserver"
)

var errEnding = errors.New("the server is stopping")

// storages returns the current storages. The caller must not modify the slice.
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

// isLostAlone reports whether err concerns only the clients of s, because its leader still serves another storage.
func (s *servedStorage) isLostAlone(ctx context.Context, err error) bool {
	v, term := s.service, s.newestTerm()
	if isLost := errtype.Is[*gapError](err) || errors.Is(err, errNoLeader); !isLost || v.g.current.Load() != v {
		return false
	}
	var links []*link
	for _, other := range v.storages() {
		if from := other.view.Load().source; other != s && from.link != nil && from.term == term {
			links = append(links, from.link)
		}
	}
	return answersOnAny(ctx, links) && !s.decidesEarlierVotes()
}

// answersOnAny reports whether a round trip succeeds on one of the links. A silent link fails by itself.
func answersOnAny(ctx context.Context, links []*link) bool {
	return background.Any(ctx, links, func(ctx context.Context, l *link) error {
		_, err := l.sync(ctx, false)
		return err
	}) == nil
}

// decidesEarlierVotes reports whether a vote that has lost its link may depend on the fate of one in s (rule W14).
func (s *servedStorage) decidesEarlierVotes() bool {
	voted, _, _ := s.summarizeVotes(0)
	return voted && slices.ContainsFunc(s.service.storages(), func(other *servedStorage) bool {
		return other.precedes(s) && other.ctx.Err() == nil && other.hasInterruptedVote()
	})
}

func (s *servedStorage) hasInterruptedVote() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range s.votes {
		if isInterrupted := t.repeats || t.link.ctx.Err() != nil; isInterrupted && !t.ended {
			return true
		}
	}
	return false
}

// canWait reports whether s is new, and so has no clients, beside a storage that is not retired. The timeout of
// that one ends a service without a leader.
func (s *servedStorage) canWait() bool {
	all := s.service.storages()
	return !slices.Contains(all, s) && slices.ContainsFunc(all, func(other *servedStorage) bool { return other.ctx.Err() == nil })
}

// leadStorage is [servedStorage.lead] for s, or for its replacement.
func (v *service) leadStorage(ctx context.Context, s *servedStorage, leader *Leader) error {
	gap := s.lead(ctx, leader)
	if !s.canRenew(gap) {
		return gap
	}
	return v.leadAndInstall(ctx, v.retire(s, gap), leader)
}

func (v *service) leadAndInstall(ctx context.Context, next *servedStorage, leader *Leader) error {
	err := next.lead(ctx, leader)
	if err == nil {
		err = v.install(next)
	}
	if err != nil {
		next.unsubscribeFromLeader()
	}
	return err
}

// keepFollowing continues after [servedStorage.follow] has returned err, with the replacements of s.
func (v *service) keepFollowing(ctx context.Context, s *servedStorage, err error) error {
	for s.canRenew(err) || s.isLostAlone(ctx, err) {
		gap, next := err, v.retire(s, err)
		s, err = next, v.followAndInstall(ctx, next)
		if context.Cause(ctx) == errRemoved {
			if v.storageOf(s.storageConfig) != s {
				s.cancel()
			}
			return err
		}
		if incomplete := v.storageOf(s.storageConfig) != s || s.ctx.Err() != nil; incomplete {
			v.closeListeners()
			v.cancel() // no other role may continue the service
			return gap
		}
	}
	return err
}

// followAndInstall is [servedStorage.follow] for a storage that is served once it has a leader.
func (v *service) followAndInstall(ctx context.Context, next *servedStorage) error {
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return next.follow(ctx) })
	group.Go(func() error { return v.installWhenFollowing(ctx, next) })
	return group.Wait()
}

func (v *service) installWhenFollowing(ctx context.Context, next *servedStorage) error {
	if _, err := next.awaitLeader(ctx); err != nil {
		return err
	}
	stop := context.AfterFunc(ctx, next.cancel) // the server reads the log, which needs the leader
	err := v.install(next)
	if !stop() {
		next.cancel() // before the caller looks
	}
	return err
}

// retire disconnects the clients of s, and returns its replacement. New clients wait until that is installed.
func (v *service) retire(s *servedStorage, reason error) *servedStorage {
	v.g.log.Warn("disconnecting the clients of one storage", "storage", s.name, "reason", reason)
	v.suspend(s)
	next := newServedStorage(v, s.storageConfig)
	next.leader.Term = s.newestTerm() // rule W7
	return next
}

func (v *service) suspend(s *servedStorage) {
	s.cancel()
	v.renewing.Lock()
	defer v.renewing.Unlock()
	if !v.ending {
		_ = v.server.Suspend(s.ctx, s.name) // no transaction can finish
	}
}

// install serves next, which has a leader, in place of a retired storage or in addition.
func (v *service) install(next *servedStorage) (err error) {
	v.renewing.Lock()
	defer v.renewing.Unlock()
	if v.ending {
		return errEnding
	}
	next.linkMonitor()
	all := slices.Clone(v.storages())
	if i := slices.Index(all, v.storageOf(next.storageConfig)); i >= 0 {
		all[i] = next
		err = v.server.Resume(next.name, next)
	} else {
		all = append(all, next)
		err = opening.Private[*zeoserver.Server]().Add(v.server, next.name, next)
	}
	if err != nil {
		return err
	}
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
