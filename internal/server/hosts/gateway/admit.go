package gateway

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
)

// minLateGrace is the least time by which a vote that was answered during a drain may outlast it. It
// gets half of the grace period if that is longer, because it may have waited in a queue until the end.
// The shutdown of a leader can therefore take 1.5 grace periods and a second.
const minLateGrace = time.Second

// stepDown waits for the admitted transactions and the delivery of their outcomes, and leaves the
// storages without a leader.
func (v *service) stepDown(ctx context.Context) error {
	began := time.Now()
	err := v.drain(ctx)
	if err != nil {
		v.closeAdmitted(began)
		v.awaitIdle(max(minLateGrace, time.Since(began)/2))
		// The server records an admission after it is granted, so one round can miss a transaction. The
		// storages' timeouts bound the finishes.
		for idle := false; !idle && v.ctx.Err() == nil; idle = v.awaitIdle(drainStall) {
			v.closeAdmitted(time.Now())
		}
	}
	v.awaitReceipts(ctx)
	v.leading.Store(nil)
	for _, s := range v.storages() {
		s.stepDown(err == nil)
	}
	return err
}

// awaitReceipts lets gateways whose links were reset return for the outcomes of their finishes (rule
// W16). They get minLateGrace even if the last finish came at the end of the grace period.
func (v *service) awaitReceipts(grace context.Context) {
	ctx := v.ctx
	if end, limited := grace.Deadline(); limited {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, max(time.Until(end), minLateGrace))
		defer cancel()
	}
	var group sync.WaitGroup
	for _, s := range v.storages() {
		group.Go(func() { s.front.AwaitReceipts(ctx) })
	}
	group.Wait()
}

func (v *service) awaitIdle(timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(v.ctx, timeout)
	defer cancel()
	return v.waitUntil(ctx, v.idleLocked) == nil
}

// closeAdmitted ends the admissions, and the transactions that had their votes before the given time.
// A client that may be one of them fails in its next vote, before any participant has finished.
func (v *service) closeAdmitted(before time.Time) {
	v.mu.Lock()
	v.expired = true
	later := slices.DeleteFunc(slices.Clone(v.storages()), func(s *servedStorage) bool { return !s.followsAdmittedLocked() })
	v.mu.Unlock()
	for _, s := range later {
		s.front.CloseVoting()
	}
	for _, s := range v.storages() {
		s.front.CloseAdmitted(before)
		s.mu.Lock()
		s.loseVotesLocked()
		s.mu.Unlock()
	}
}

// drainStall is how long a drain waits before it suspects a transaction of voting out of order.
const drainStall = 50 * time.Millisecond

// drain stops admitting new transactions, and waits for those that were admitted. One that has voted in
// one storage may still have to vote in another. ZODB votes in the order of the storages' names, so
// they are drained in that order (rule W15). For clients with another order, a drain that stalls also
// admits the votes that wait for an idle storage, but leaves them half of the grace period to finish.
func (v *service) drain(ctx context.Context) error {
	v.mu.Lock()
	v.draining = true
	v.mu.Unlock()
	deadline, limited := ctx.Deadline()
	reserve := time.Until(deadline) / 2
	for {
		round, cancel := context.WithTimeout(ctx, drainStall)
		err := v.waitUntil(round, v.idleLocked)
		cancel()
		stalled := err != nil && ctx.Err() == nil && (!limited || time.Until(deadline) > reserve)
		v.mu.Lock()
		for _, s := range v.storages() {
			s.passes = 0
			if stalled && s.admitted == 0 {
				s.passes = s.waiting
			}
		}
		v.wakeLocked()
		v.mu.Unlock()
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
}

// idleLocked reports whether no transaction is admitted. In that case none is admitted any more.
func (v *service) idleLocked() bool {
	for _, s := range v.storages() {
		if s.admitted > 0 {
			return false
		}
	}
	for _, s := range v.storages() {
		s.passes = 0
	}
	return true
}

// admissions counts the transactions that commit directly. It is guarded by service.mu.
type admissions struct {
	admitted int
	waiting  int
	passes   int // admissions that a drain still allows
}

// Admit implements [gatewayproto.Gateway].
func (s *servedStorage) Admit(ctx context.Context, reserved bool) (link gatewayproto.Link, err error) {
	v := s.service
	try := func() bool {
		from := s.view.Load().source
		switch {
		case !from.usable():
			return false
		case from.link != nil:
			link = from.link
			return true
		case v.leading.Load() == nil, v.expired:
			return false
		case !v.draining, reserved && s.admitted > 0, s.followsAdmittedLocked():
		case s.passes == 0:
			return false
		default:
			s.passes--
		}
		s.admitted++
		if v.draining {
			v.wakeLocked() // later storages may admit votes now
		}
		return true
	}
	v.mu.Lock()
	if try() {
		v.mu.Unlock()
		return link, nil
	}
	s.waiting++
	v.mu.Unlock()
	err = v.waitWithin(ctx, s.ctx, try)
	v.mu.Lock()
	s.waiting--
	v.mu.Unlock()
	return link, err
}

// precedes reports whether ZODB votes and finishes in s before other. A colon follows the name in the
// sort key of ZEO's client.
func (s *servedStorage) precedes(other *servedStorage) bool { return s.name+":" < other.name+":" }

// followsAdmittedLocked reports whether a storage that precedes s has a transaction.
func (s *servedStorage) followsAdmittedLocked() bool {
	return slices.ContainsFunc(s.service.storages(), func(other *servedStorage) bool { return other.admitted > 0 && other.precedes(s) })
}

// Reserve implements [gatewayproto.Gateway].
func (s *servedStorage) Reserve() bool {
	v := s.service
	v.mu.Lock()
	defer v.mu.Unlock()
	if !v.draining {
		s.admitted++
	}
	return !v.draining
}

// Release implements [gatewayproto.Gateway].
func (s *servedStorage) Release() {
	v := s.service
	v.mu.Lock()
	defer v.mu.Unlock()
	if s.admitted--; s.admitted == 0 && v.draining {
		v.wakeLocked()
	}
}

// Term implements [gatewayproto.Gateway].
func (s *servedStorage) Term() (uint64, bool) {
	if leader := s.service.leading.Load(); leader != nil {
		return leader.Term, true
	}
	return 0, false
}
