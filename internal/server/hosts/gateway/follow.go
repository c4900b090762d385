package gateway

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// While clients wait, the delay between attempts to reach the leader grows from searchInterval
	// to maxSearchInterval. Each attempt costs two hosts a TLS handshake, which slows the takeover
	// that it waits for. The maximum is well below defaultClaimPeriod.
	searchInterval    = 20 * time.Millisecond
	maxSearchInterval = 80 * time.Millisecond
	// idleSearchInterval is the delay while there are no clients.
	idleSearchInterval = 250 * time.Millisecond
	// A new leader reads the transactions that its clients have missed. It disconnects them instead if
	// its log is silent for gapTimeout, or if they have missed more than maxGapRecords.
	gapTimeout    = 2 * time.Second
	maxGapRecords = 1 << 20
)

// follow maintains a link to the leader. It returns when ctx is done, or when the clients must be
// disconnected.
func (s *servedStorage) follow(ctx context.Context) error {
	log := s.service.g.log.With("storage", s.name)
	for {
		l, err := s.findLeader(ctx)
		if err != nil {
			return err
		}
		log.Info("following the leader", "leader", l.address, "term", s.newestTerm())
		if from := s.view.Load().source; from.afterFailover {
			s.service.leaveOlderLeaders(from.term)
		}
		err = l.run(ctx)
		if _, broken := errors.AsType[*gapError](err); broken {
			return err
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		log.Info("lost the leader", "leader", l.address, "reason", err)
	}
}

// leaveOlderLeaders fails the links to leaders before the given term. A silent leader would otherwise
// keep them, and their votes would come too late for a reservation.
func (v *service) leaveOlderLeaders(term uint64) {
	for _, s := range v.storages() {
		if from := s.view.Load().source; from.link != nil && from.term < term {
			from.link.fail(errors.New("another host has become the leader"))
		}
	}
}

// attempt is the result of connecting to one address.
type attempt struct {
	address string
	link    *link
	err     error
}

// findLeader tries all addresses concurrently until one accepts the storage's link. If
// clients are waiting, it gives up after the timeout (rule W10).
func (s *servedStorage) findLeader(ctx context.Context) (*link, error) {
	g := s.service.g
	interval, rounds := idleSearchInterval, 0
	ctx, cancel := context.WithCancel(ctx)
	failures := make(map[string]error)
	var timedOut <-chan struct{} // nil until there are clients
	timer := pausetimer.NewTimer(g.cfg.Timeout)
	defer timer.Stop()
	var dialing sync.WaitGroup
	defer dialing.Wait()
	defer cancel()
	results, busy := make(chan attempt), make(map[string]bool)
	next := time.NewTimer(0)
	defer next.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-timedOut:
			if !s.canWait() {
				return nil, noLeaderError(g.cfg.Timeout, failures)
			}
			timer.Reset(g.cfg.Timeout)
		case <-next.C:
			if g.current.Load() == s.service { // the service may start during the search
				rounds++
				timedOut = timer.C
				if !s.canWait() {
					interval = min(time.Duration(rounds)*searchInterval, maxSearchInterval)
				}
			}
			next.Reset(interval)
			addresses, err := g.cfg.Leaders()
			if err != nil {
				return nil, err
			}
			for _, address := range addresses {
				if !busy[address] {
					busy[address] = true
					dialing.Go(func() { s.dial(ctx, address, results) })
				}
			}
		case r := <-results:
			busy[r.address] = false
			if r.err == nil {
				r.err = r.link.follow(ctx)
			}
			if _, broken := errors.AsType[*gapError](r.err); broken || r.err == nil {
				return r.link, r.err
			}
			failures[r.address] = r.err
		}
	}
}

func (s *servedStorage) dial(ctx context.Context, address string, results chan<- attempt) {
	turns := &s.service.turns
	if s.takesTurns() && turns.await(ctx, address) != nil {
		return
	}
	l, err := openLink(ctx, s, address)
	if err == nil {
		turns.announce(address)
	}
	select {
	case results <- attempt{address, l, err}:
	case <-ctx.Done():
		if err == nil {
			l.close(ctx.Err())
		}
	}
}

// takesTurns reports whether s shares the search with the other storages. The leader may never serve a replacement,
// whose turns would then delay the storages that have clients. A vote must be claimed within the claim period (rule W13).
func (s *servedStorage) takesTurns() bool {
	if s.canWait() {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.claimsLocked()) == 0
}

var errNoLeader = errors.New("no leader")

func noLeaderError(after time.Duration, failures map[string]error) error {
	text := after.String()
	for _, address := range slices.Sorted(maps.Keys(failures)) {
		text += fmt.Sprintf("; %s: %v", address, failures[address])
	}
	return fmt.Errorf("%w for %s", errNoLeader, text)
}

func (s *servedStorage) newestTerm() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.leader.Term
}

// resumeLocked continues with another link or leader. missed lists the transactions after the last
// relayed one (rule W5).
func (s *servedStorage) resumeLocked(from *source, leader gatewayproto.Followed, state gatewayproto.State, missed []storage.Invalidation) {
	from.term, from.afterFailover = leader.Term, !s.view.Load().state.Drained
	s.decideLocked(leader, state.Horizon, missed)
	s.settleVotesLocked(from, leader, !state.Failed, missed)
	s.updateLocked(func(v *view) { v.local, v.state = nil, state }) // rule W2
	for _, inv := range missed {
		s.relayLocked(inv)
	}
	s.leader = leader
	s.updateLocked(func(v *view) { v.source, v.last = from, leader.Last })
	s.service.wake()
}

// relayLocked makes a transaction visible, and then publishes it.
func (s *servedStorage) relayLocked(inv storage.Invalidation) {
	s.updateLocked(func(v *view) { v.last = inv.TID })
	if !s.publishOwnLocked(inv) && s.notify != nil {
		s.notify(inv)
	}
}

// lead switches to the storage of this host's term. No link is open.
func (s *servedStorage) lead(ctx context.Context, leader *Leader) error {
	own := leader.Storages[s.name]
	if own == nil {
		return &storage.InvalidError{Op: "lead", Reason: "storage " + s.name + " is not open"}
	}
	from := &source{storage: own, fresh: leader.Fresh}
	from.starter, _ = storage.Can[storage.LoadStarter](own)
	var early []storage.Invalidation // notifications that precede the switch; guarded by mu
	unsubscribe := s.subscribeTo(own, func(inv storage.Invalidation) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.view.Load().source != from {
			early = append(early, inv)
		} else if s.notify != nil {
			s.notify(inv)
		}
	})
	last, err := own.LastTID(ctx)
	var missed []storage.Invalidation
	if old := s.view.Load(); err == nil && old.storage != nil {
		missed, err = s.readGap(ctx, own, old.last, last)
	}
	if err != nil {
		unsubscribe()
		return err
	}
	state := stateOf(own)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, inv := range early {
		if inv.TID > last {
			missed, last = append(missed, inv), inv.TID
		}
	}
	s.unsubscribe = unsubscribe
	s.resumeLocked(from, gatewayproto.Followed{Term: leader.Term, Last: last}, state, missed)
	return nil
}

// subscribeTo reports the transactions of own that the gateway's server does not commit itself (rule R3).
// It also passes the size after each pack to that server.
func (s *servedStorage) subscribeTo(own storage.Storage, notify func(storage.Invalidation)) (cancel func()) {
	cancelForeign := storage.Forwarder{Inner: own}.Subscribe(notify)
	m := health.LocalOf(own)
	if m == nil {
		return cancelForeign
	}
	cancelDirect := m.SubscribeDirect(s, notify)
	cancelPacks := m.SubscribePacks(func(objects, bytes int64) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.front != nil {
			s.front.Packed(gatewayproto.Size{Objects: objects, Bytes: bytes, Known: true})
		}
	})
	return func() {
		cancelForeign()
		cancelDirect()
		cancelPacks()
	}
}

// readGap returns the transactions after seen, through last. The log must contain seen, and no pack
// may have touched what follows it (rule W5).
func (s *servedStorage) readGap(ctx context.Context, own storage.Storage, seen, last storage.TID) (missed []storage.Invalidation, err error) {
	if seen == last {
		return nil, nil
	}
	ctx, cancel := deadline.WithTimeout(ctx, gapTimeout)
	defer cancel()
	broken := &gapError{storage: s.name, last: seen}
	found, records := seen == 0, 0
	for txn, err := range own.Iterate(loadhint.IgnoreBlobs(ctx), seen, last) {
		switch {
		case err != nil:
			return nil, errors.Join(broken, err)
		case txn.TID == seen:
			found = true
			continue
		case !found, txn.Status == storage.StatusPacked:
			return nil, broken
		}
		inv := storage.Invalidation{TID: txn.TID}
		for record, err := range txn.Records {
			if records++; err != nil || records > maxGapRecords {
				return nil, errors.Join(broken, err)
			}
			deadline.Report(ctx)
			inv.OIDs = append(inv.OIDs, record.OID)
		}
		missed = append(missed, inv)
	}
	if len(missed) == 0 || stateOf(own).Horizon > seen {
		return nil, broken
	}
	return missed, nil
}

// stateOf returns the state that a gateway would receive for the storage of this host's term.
func stateOf(own storage.Storage) gatewayproto.State {
	state := gatewayproto.State{Python2: storage.HoldsPython2(own), KnowsPython: storage.Supports(own, reflect.TypeFor[storage.Python2Holder]())}
	if monitor := health.Of(own); monitor != nil {
		state.Failed = monitor.Failed()
	}
	if m := past.MirrorOf(own); m != nil {
		state.Mirror, state.Horizon = true, m.PackHorizon()
	}
	return state
}

// stepDown stops using the storage of this host's term. No transaction is admitted.
func (s *servedStorage) stepDown(drained bool) {
	s.unsubscribeFromLeader()
	s.front.CloseGateways(drained)
	old := s.view.Load()
	state := stateOf(old.storage)
	state.Drained, state.Failed = drained, false // the mirror is about to be closed
	s.leaderReads.Add(1)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.updateLocked(func(v *view) { v.last, v.state = s.front.Published(), state })
	old.retired.Store(true)
}

func (s *servedStorage) unsubscribeFromLeader() {
	s.mu.Lock()
	unsubscribe := s.unsubscribe
	s.unsubscribe = nil
	s.mu.Unlock()
	if unsubscribe != nil {
		unsubscribe()
	}
}
