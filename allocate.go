package raidstorage

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
)

// This file allocates tids and oids. Both come from ranges reserved in the membership store, so no
// id repeats after a restart, a failover or a step of the clock (rules C2 and C9).
//
// In a cluster (see Termed), commits continue while the store is unavailable (rule H15). A tid
// carries the leader's term in its lowest bits, so two leaders cannot allocate the same one. The
// reservation then only shows the next leader where to start, and which tids were never
// acknowledged (rule V12), so it runs in the background. Oids have no spare bits. They are reserved
// ahead, in ranges that grow with the rate of use.

// tidStep is how far ahead of the clock tids are reserved: ten seconds per write of the membership
// store. After a crash, the first tids may lie up to 1.5 steps in the future.
const tidStep = TID(10 * (1 << 32) / 60)

// minTIDStep is the smallest reservation: 100 ms, enough for 50,000 commits while tids are
// ahead of the clock and only tidGap apart.
const minTIDStep = tidStep / 100

// stepAfter returns how many tids to reserve after tid at the time now. The distance by which
// tid is already ahead is deducted. Every crash skips the reserved range, so full steps
// would move tids another ten seconds into the future each time.
func stepAfter(tid, now TID) TID {
	return tidStep - min(tid-min(tid, now), tidStep-minTIDStep)
}

// runsOut reports whether the range that ends at mark should be extended: either the clock or
// the tids that are ahead of it will reach the mark soon.
func runsOut(mark, tid, now TID) bool {
	return min(tid, now)+tidStep/2 > mark || tid+minTIDStep/2 > mark
}

// tidGap is the minimum distance between tids: 1 µs, rounded up. A ZEO server takes its pack time
// as floating-point seconds, precise to 0.25 µs, and must not mistake a later transaction for an
// earlier one.
const tidGap = TID(1<<32)/60_000_000 + 1

// scatter returns a random tid up to 50 ms after mark, the last one that may be in use. A restored copy of
// the membership store has the same mark, and must not repeat the tids that followed it (rule C2).
func scatter(mark TID) TID {
	if mark == 0 {
		return 0
	}
	return mark + rand.N(minTIDStep/2)
}

// clockTID converts a reading of the clock. Unlike TIDFromTime, it does not make Follow take the result for a
// time: a commit may get that tid, and each commit would displace the times of the program.
func clockTID(clock time.Time) TID { return NextTID(clock, 0) }

// tidSource allocates tids that are unique over the life of the mirror (rule C2).
type tidSource struct {
	m    *Mirror
	last atomic.Uint64 // the last tid allocated; written with the commit slot held
	mark atomic.Uint64 // the last tid reserved; written with the commit slot held
	// prefetchFailed is when prefetch last failed.
	prefetchFailed time.Time
	// failing is why no tid can be reserved, which blocks commits.
	failing atomicError
	// reserved is the last tid that a predecessor may have allocated. start may be slightly later, and
	// last equals it until the first allocation.
	reserved, start TID
	// term is set in a cluster. ahead then manages the reservation instead of mark.
	term  Termed
	ahead tidReserver
}

// resume initializes t from the stored mark. It takes over the tids that a clean shutdown left unused,
// because skipping them would date the next commits in the future. Only one start can do so: it raises
// the epoch before it allocates, which invalidates the checkpoint (rule C2).
func (t *tidSource) resume(mark TID, unused Tail) {
	t.reserved, t.start = mark, scatter(mark)
	if noLaterReservation := unused.Through == mark; noLaterReservation {
		t.reserved, t.start = unused.After, unused.After
		if clockTID(t.m.now()) <= t.start { // otherwise the clock makes the next tid unique
			t.start = scatter(t.start)
		}
	}
	t.mark.Store(uint64(mark))
	t.last.Store(uint64(t.start))
	t.ahead = tidReserver{m: t.m, mark: mark}
}

// unused returns the rest of the reserved range. The caller holds the commit slot, and allocates no
// further tid.
func (t *tidSource) unused() Tail {
	t.ahead.mu.Lock()
	defer t.ahead.mu.Unlock()
	last, mark := TID(t.last.Load()), max(TID(t.mark.Load()), t.ahead.mark)
	if last >= mark {
		return Tail{}
	}
	return Tail{After: last, Through: mark}
}

// next returns a tid that is at least tidGap later than last and than every allocated tid. The
// caller holds the commit slot.
func (t *tidSource) next(ctx context.Context, last TID) (TID, error) {
	clock := t.m.cfg.Clock()
	tid := NextTID(clock, max(last, TID(t.last.Load()))+tidGap-1)
	now := t.now(clock, last)
	switch {
	case t.term != nil:
		tid = withTerm(tid, t.term.Term())
		t.ahead.extend(ctx, tid, now)
	case tid > TID(t.mark.Load()):
		step := stepAfter(tid, now)
		from, err := t.reserve(ctx, tid, step)
		if err != nil {
			return 0, err
		}
		tid = max(tid, t.taken(from, tid)+tidGap)
		t.mark.Store(uint64(from.TID + step))
	case runsOut(TID(t.mark.Load()), tid, now) && time.Since(t.prefetchFailed) > reserveRetryInterval:
		t.prefetch(ctx, tid, stepAfter(tid, now))
	}
	t.last.Store(uint64(tid))
	return tid, nil
}

// alone reports whether only this mirror reserves tids in its membership store (rule F1). A gap before a new
// range is then a reservation of its own, which it abandoned while the disk stalled.
func (t *tidSource) alone() bool {
	_, ok := t.m.ledger.register.(*FileRegister)
	return ok
}

// taken returns the last tid that must be skipped after a reservation above floor has returned from.
func (t *tidSource) taken(from Marks, floor TID) TID {
	if t.alone() {
		return floor
	}
	return from.TID
}

// now returns the time from which reservations count: the clock, or seen if that is a later
// tid from another source. Such tids follow another clock and would outrun small steps.
func (t *tidSource) now(clock time.Time, seen TID) TID {
	if seen > TID(t.last.Load()) {
		return max(clockTID(clock), seen)
	}
	return clockTID(clock)
}

// reserve reserves the range that a commit needs now. Status reports a failure until the membership
// store works again, which is polled because there may be no further commit.
func (t *tidSource) reserve(ctx context.Context, floor, step TID) (Marks, error) {
	from, err := t.m.reserve(ctx, Marks{TID: floor}, Marks{TID: step})
	if err != nil && ctx.Err() != nil {
		return from, err // the caller has canceled
	}
	if before := t.failing.swap(err); err != nil && before == nil {
		t.m.cfg.Logger.Error("membership store failed; commits are blocked", "err", err)
		t.m.run(t.awaitRegister)
	}
	return from, err
}

// awaitRegister retries an empty reservation until the membership store accepts it.
func (t *tidSource) awaitRegister() {
	attempts := t.m.newBackoff()
	for attempts.Wait(t.m.ctx) == nil {
		if _, err := t.m.reserve(t.m.ctx, Marks{}, Marks{}); err == nil {
			t.failing.swap(nil)
			return
		}
	}
}

// prefetch extends the reserved range before it runs out.
func (t *tidSource) prefetch(ctx context.Context, tid, step TID) {
	ctx, cancel := context.WithTimeout(ctx, reserveTimeout)
	defer cancel()
	from, err := t.m.reserve(ctx, Marks{TID: tid}, Marks{TID: step})
	if err != nil || uint64(from.TID) != t.mark.Load() && !t.alone() {
		t.prefetchFailed = time.Now() // the commit that needs the range reserves it, and sees any error
		return
	}
	t.mark.Store(uint64(from.TID + step))
}

// tidHeadroom is the end of the reserved range that is kept for prepared transactions (rule A6). It
// has a tid for every attempt of each, and is much smaller than minTIDStep.
const tidHeadroom = maxPrepared * voteAttempts * tidGap

// ensureHeadroom makes sure that all prepared transactions can get a tid that is not before the
// current time, even if the membership store fails. The caller holds the commit slot.
func (t *tidSource) ensureHeadroom(ctx context.Context, last TID) error {
	clock := t.m.cfg.Clock()
	tid := max(clockTID(clock), last, TID(t.last.Load()))
	if t.term != nil {
		t.ahead.extend(ctx, tid+tidHeadroom, t.now(clock, last))
		return nil
	}
	if tid+tidHeadroom <= TID(t.mark.Load()) {
		return nil
	}
	step := stepAfter(tid, t.now(clock, last))
	from, err := t.reserve(ctx, tid, step)
	if err != nil {
		return err
	}
	if uint64(from.TID) != t.mark.Load() {
		t.last.Store(uint64(t.taken(from, tid))) // another server may have reserved the tids in between (rule C2)
	}
	t.mark.Store(uint64(from.TID + step))
	return nil
}

// nextReserved is like next, but does not depend on the membership store. If the clock has left the
// reserved range, the tid stays behind the clock, but not before prepared, the time of the prepare.
func (t *tidSource) nextReserved(ctx context.Context, last, prepared TID) (TID, error) {
	least := max(last, TID(t.last.Load())) + tidGap
	if t.term == nil && least > TID(t.mark.Load()) { // only after a foreign transaction
		return t.next(ctx, last)
	}
	clock := t.m.cfg.Clock()
	tid, now := max(least, clockTID(clock)), t.now(clock, last)
	if t.term != nil {
		// The leader may have been cut off since the prepare. Only its own backend then gets the
		// transaction, and needs an operator unless the tid was reserved (rule V12).
		mark := max(t.ahead.extend(ctx, tid, now), tidHeadroom)
		tid = withTerm(max(least, prepared, min(tid, mark-tidHeadroom)), t.term.Term())
	} else {
		if mark := TID(t.mark.Load()); runsOut(mark, tid, now) && time.Since(t.prefetchFailed) > reserveRetryInterval {
			t.prefetch(ctx, min(tid, mark), stepAfter(tid, now))
		}
		tid = max(least, min(tid, TID(t.mark.Load())-tidHeadroom))
	}
	t.last.Store(uint64(tid))
	return tid, nil
}

// claim ensures that tid, which was chosen elsewhere, is never allocated.
func (t *tidSource) claim(ctx context.Context, tid TID) error {
	switch {
	case t.term != nil:
		t.ahead.extend(ctx, tid, t.now(t.m.cfg.Clock(), tid))
	case tid > TID(t.mark.Load()):
		// Reserve up to the current time, so that importing old transactions does not write the
		// membership store for each of them.
		floor := max(tid, clockTID(t.m.cfg.Clock()))
		from, err := t.reserve(ctx, floor, tidStep)
		if err != nil {
			return err
		}
		t.mark.Store(uint64(from.TID + tidStep))
	}
	t.last.Store(max(t.last.Load(), uint64(tid)))
	return nil
}

func (m *Mirror) reserve(ctx context.Context, floor, step Marks) (Marks, error) {
	ctx, cancel := pausetimer.WithTimeout(ctx, m.tunables().Timeouts.Register)
	defer cancel()
	return m.ledger.register.Reserve(ctx, floor, step)
}

// oidStep is how many oids are reserved at a time, unless they are used quickly.
const oidStep = 4096

// oidSource allocates oids that are unique over the life of the mirror (rule C9). It reserves
// ranges in the membership store, above every backend's oids, and calls no backend.
type oidSource struct {
	m     *Mirror
	slot  chan struct{} // a mutex, held during calls to the membership store
	next  OID           // slot guards this and all later fields except floor
	mark  OID
	floor atomic.Uint64 // the highest oid that a backend is known to have stored or allocated

	step     OID       // the size of the latest range
	reserved time.Time // when it was reserved

	// For prefetching in a cluster:
	termed    bool
	spare     oidRange // the prefetched range, if its mark is not 0
	reserving bool
	failed    time.Time
}

// oidRange is a reserved range of oids, from next through mark.
type oidRange struct{ next, mark OID }

// raise makes the source allocate only oids above oid. It ignores an oid that would leave none.
func (o *oidSource) raise(oid OID) {
	if oid > MaxGivenOID {
		return
	}
	for {
		have := o.floor.Load()
		if uint64(oid) <= have || o.floor.CompareAndSwap(have, uint64(oid)) {
			return
		}
	}
}

func (o *oidSource) take(ctx context.Context, n int) ([]OID, error) {
	select {
	case o.slot <- struct{}{}:
		defer func() { <-o.slot }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	oids := make([]OID, 0, n)
	for len(oids) < n {
		if floor := OID(o.floor.Load()); o.next <= floor {
			o.next = floor + 1
		}
		if o.termed {
			o.prefetch()
		}
		if o.next > o.mark && o.spare.mark != 0 {
			o.next, o.mark, o.spare = o.spare.next, o.spare.mark, oidRange{}
			continue // the floor may lie inside the new range
		}
		if o.next > o.mark {
			step := OID(max(oidStep, n))
			if !o.termed { // in a cluster, prefetch does this
				o.growStep()
				step, o.reserved = max(step, o.step), time.Now()
			}
			from, err := o.m.reserve(ctx, Marks{OID: o.next - 1}, Marks{OID: step})
			if err != nil {
				return nil, err
			}
			if from.OID > MaxGivenOID-step {
				return nil, &InvalidError{Op: "new oids", Reason: fmt.Sprintf("oid space exhausted at %v", from.OID)}
			}
			o.next, o.mark = from.OID+1, from.OID+step
			continue // the floor may have risen meanwhile
		}
		oids = append(oids, o.next)
		o.next++
	}
	return oids, nil
}

// NewOIDs implements [Storage]. It never allocates an oid twice, regardless of which
// backends join or leave.
func (m *Mirror) NewOIDs(ctx context.Context, n int) ([]OID, error) {
	if n < 1 {
		return nil, &InvalidError{Op: "new oids", Reason: "count must be at least 1"}
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	v := m.view.Load()
	if v.closed {
		return nil, ErrClosed
	}
	if len(v.sessions) == 0 {
		return nil, &UnavailableError{Need: 1}
	}
	return m.oids.take(ctx, n)
}

// now returns the time of the mirror's clock.
func (m *Mirror) now() time.Time { return m.cfg.Clock() }

// Termed is a fenced membership store: a [Register] that is valid for one leadership term of
// a mirror with several servers.
type Termed interface {
	// Term returns the number of the term. Later terms have higher numbers.
	Term() uint64
}

// termBits is the number of low bits of a tid that hold the term. They fit within tidGap.
const termBits = 6

func termOf(r Register) (t Termed, ok bool) {
	t, ok = r.(Termed)
	return t, ok
}

const (
	// reserveTimeout is how long a commit waits for a membership store that was responsive so far.
	reserveTimeout = time.Second
	// reserveRetryInterval is the delay after a failed reservation.
	reserveRetryInterval = time.Second
	// The oid step doubles, up to maxOIDStep, if the previous range was reserved less than
	// oidStepGrowthWindow ago.
	maxOIDStep          = 1 << 20
	oidStepGrowthWindow = time.Minute
)

// withTerm returns the first tid at or after tid that carries term.
func withTerm(tid TID, term uint64) TID {
	const all = 1<<termBits - 1
	return tid + (TID(term)-tid)&all
}

// tidReserver keeps the reserved range ahead of the allocated tids, in the background.
type tidReserver struct {
	m *Mirror

	mu     sync.Mutex // guards the fields below
	mark   TID
	ended  chan struct{} // closed when the running reservation ends; nil if none runs
	failed time.Time     // when the last reservation failed; zero if it succeeded
}

// extend starts a reservation beyond tid if one is due, and returns the last reserved tid. It waits
// only if tid itself is not reserved and the last reservation succeeded.
func (k *tidReserver) extend(ctx context.Context, tid, now TID) (mark TID) {
	k.mu.Lock()
	if k.ended == nil && runsOut(k.mark, tid, now) && time.Since(k.failed) > reserveRetryInterval {
		ended := make(chan struct{})
		if k.m.run(func() { k.reserve(tid, now, ended) }) {
			k.ended = ended
		}
	}
	mark, ended, wait := k.mark, k.ended, tid > k.mark && k.failed.IsZero()
	k.mu.Unlock()
	if ended == nil || !wait {
		return mark
	}
	select {
	case <-ended:
	case <-time.After(reserveTimeout):
		k.recordFailure(ended, fmt.Errorf("no answer after %v", reserveTimeout)) // so that the next commit does not wait
	case <-ctx.Done():
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.mark
}

func (k *tidReserver) reserve(tid, now TID, ended chan struct{}) {
	defer close(ended)
	// Reserve up to the current time, so that importing old transactions does not wait for each.
	floor, step := max(tid, now), stepAfter(tid, now)
	from, err := k.m.reserve(k.m.ctx, Marks{TID: floor}, Marks{TID: step})
	if err != nil {
		k.recordFailure(ended, err)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.ended = nil
	if err == nil {
		k.mark, k.failed = from.TID+step, time.Time{}
	}
}

// recordFailure records that the reservation identified by ended has failed or is slow, if it is
// still the running one. Only the first of consecutive failures is logged.
func (k *tidReserver) recordFailure(ended chan struct{}, err error) {
	k.mu.Lock()
	concerns := k.ended == ended
	fresh := concerns && k.failed.IsZero()
	if concerns {
		k.failed = time.Now()
	}
	k.mu.Unlock()
	if fresh && !errtype.Is[*DeposedError](err) && !k.m.closing() {
		k.m.cfg.Logger.Warn("membership store is not responding; commits continue", "err", err)
	}
}

// prepare reserves the first range in a cluster right away, because the membership store may be
// unavailable when it is needed.
func (o *oidSource) prepare() {
	if o.termed {
		o.m.run(func() { _, _ = o.take(o.m.ctx, 1) }) // NewOIDs reports a lasting failure
	}
}

// prefetch reserves the next range while the current one is in use. The caller holds o.slot.
func (o *oidSource) prefetch() {
	if o.mark == 0 || o.reserving || o.spare.mark != 0 || time.Since(o.failed) < reserveRetryInterval {
		return
	}
	o.growStep()
	floor, step := o.mark, o.step
	o.reserving = o.m.run(func() {
		from, err := o.m.reserve(o.m.ctx, Marks{OID: floor}, Marks{OID: step})
		o.slot <- struct{}{}
		defer func() { <-o.slot }()
		o.reserving = false
		if err != nil || from.OID > MaxGivenOID-step {
			o.failed = time.Now() // NewOIDs reports a lasting failure
			return
		}
		o.spare, o.reserved, o.failed = oidRange{from.OID + 1, from.OID + step}, time.Now(), time.Time{}
	})
}

// OIDGap is how many oids a [Mirror] skips at each start, above the highest one stored. Clients
// prefetch oids and keep them across a reconnection, and the server that had the database
// before, such as runzeo, has left no record of those that it handed out.
const OIDGap = 1 << 18

// growStep doubles the size of the next range if the previous one was used up quickly.
func (o *oidSource) growStep() {
	if o.step = max(o.step, oidStep); time.Since(o.reserved) < oidStepGrowthWindow {
		o.step = min(2*o.step, maxOIDStep)
	}
}
