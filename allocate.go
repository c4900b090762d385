package raidstorage

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/pausetimer"
)

// tidStep is how far ahead of the clock tids are reserved: one write of the
// register for the commits of ten seconds. After a restart or failover the first tids
// may therefore lie up to this far in the future, and half of it more.
const tidStep = TID(10 * (1 << 32) / 60)

// minTIDStep is the smallest reservation: 100 ms, enough for 50,000 commits while tids are
// ahead of the clock and only tidGap apart.
const minTIDStep = tidStep / 100

// stepAfter returns how many tids to reserve after tid at the time now. The distance by which
// tid is already ahead is deducted. Every restart skips the reserved range, so full steps
// would move tids another ten seconds into the future each time.
func stepAfter(tid, now TID) TID {
	return tidStep - min(tid-min(tid, now), tidStep-minTIDStep)
}

// runsOut reports whether the range that ends at mark should be extended: either the clock or
// the tids that are ahead of it will reach the mark soon.
func runsOut(mark, tid, now TID) bool {
	return min(tid, now)+tidStep/2 > mark || tid+minTIDStep/2 > mark
}

// tidGap keeps the tids of a mirror apart: a ZEO server is told to pack by a time in
// seconds, a float that is exact to a quarter of a microsecond, and must take no
// transaction for older than the pack time that is later. 1 µs, rounded up.
const tidGap = TID(1<<32)/60_000_000 + 1

// tidSource gives out tids, each once in the life of the mirror: what it gives lies
// in a range that was reserved in the register before (rule C2), so neither a
// restart nor a clock that was set back repeats one.
type tidSource struct {
	m    *Mirror
	last atomic.Uint64 // the last one given; changed with the commit slot held, and read beside that
	mark atomic.Uint64 // reserved up to and including it; likewise
	// spared is when a reservation has last failed that was not needed yet.
	spared time.Time
	// failing is why no tid can be reserved, without which there is no commit.
	failing atomicError
	// reserved is what was reserved before the start: last is that until one was given.
	reserved TID
	// term is there if the register is of one, and ahead reserves instead of mark.
	term  Termed
	ahead marker
}

// next returns a tid that is tidGap later than every one given and than last. The
// caller holds the commit slot.
func (t *tidSource) next(ctx context.Context, last TID) (TID, error) {
	clock := t.m.cfg.Clock()
	tid := NextTID(clock, max(last, TID(t.last.Load()))+tidGap-1)
	now := t.now(clock, last)
	switch {
	case t.term != nil:
		tid = signed(tid, t.term.Term())
		t.ahead.keep(ctx, tid, now)
	case tid > TID(t.mark.Load()):
		step := stepAfter(tid, now)
		from, err := t.reserve(ctx, tid, step)
		if err != nil {
			return 0, err
		}
		tid = max(tid, from.TID+tidGap)
		t.mark.Store(uint64(from.TID + step))
	case runsOut(TID(t.mark.Load()), tid, now) && time.Since(t.spared) > reserveAgain:
		t.reserveEarly(ctx, tid, stepAfter(tid, now))
	}
	t.last.Store(uint64(tid))
	return tid, nil
}

// now returns the time from which reservations count: the clock, or seen if that is a later
// tid from another source. Such tids follow another clock and would outrun small steps.
func (t *tidSource) now(clock time.Time, seen TID) TID {
	if seen > TID(t.last.Load()) {
		return max(TIDFromTime(clock), seen)
	}
	return TIDFromTime(clock)
}

// reserve reserves what a commit needs now. If that fails Status tells, until the register works again:
// nobody may come to commit meanwhile.
func (t *tidSource) reserve(ctx context.Context, floor, step TID) (Marks, error) {
	from, err := t.m.reserve(ctx, Marks{TID: floor}, Marks{TID: step})
	if err != nil && ctx.Err() != nil {
		return from, err // the caller has given up
	}
	if before := t.failing.swap(err); err != nil && before == nil {
		t.m.cfg.Logger.Error("membership store failed; commits are blocked", "err", err)
		t.m.run(t.awaitRegister)
	}
	return from, err
}

// awaitRegister asks the register, which writes then, until it works.
func (t *tidSource) awaitRegister() {
	attempts := t.m.newBackoff()
	for attempts.Wait(t.m.ctx) == nil {
		if _, err := t.m.reserve(t.m.ctx, Marks{}, Marks{}); err == nil {
			t.failing.swap(nil)
			return
		}
	}
}

// reserveEarly reserves what comes after the mark, before a tid is needed from there: so votes can be foretold, see near.
func (t *tidSource) reserveEarly(ctx context.Context, tid, step TID) {
	ctx, cancel := context.WithTimeout(ctx, reservePatience)
	defer cancel()
	from, err := t.m.reserve(ctx, Marks{TID: tid}, Marks{TID: step})
	if err != nil || uint64(from.TID) != t.mark.Load() {
		t.spared = time.Now() // who needs it is told, or begins after what somebody else has reserved
		return
	}
	t.mark.Store(uint64(from.TID + step))
}

// near tells whether a tid can be given for some time to come, though the register may fail.
func (t *tidSource) near() bool {
	return t.term != nil || TIDFromTime(t.m.cfg.Clock())+tidStep/4 < TID(t.mark.Load())
}

// claim makes sure that an explicit tid, chosen by the caller, is never given out.
func (t *tidSource) claim(ctx context.Context, tid TID) error {
	switch {
	case t.term != nil:
		t.ahead.keep(ctx, tid, t.now(t.m.cfg.Clock(), tid))
	case tid > TID(t.mark.Load()):
		// Up to the clock's reading too, so that a load of old transactions does not
		// write the register for each.
		floor := max(tid, TIDFromTime(t.m.cfg.Clock()))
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
	ctx, cancel := pausetimer.WithTimeout(ctx, m.tuned().Timeouts.Register)
	defer cancel()
	return m.ledger.register.Reserve(ctx, floor, step)
}

// oidStep is how many oids are reserved at a time.
const oidStep = 4096

// oidSource gives out oids, each once in the life of the mirror (rule C9). It needs
// no backend: ranges come from the register, above every member's.
type oidSource struct {
	m     *Mirror
	slot  chan struct{} // one slot, held across the register
	next  OID           // guarded by slot, as all below it but floor
	mark  OID
	floor atomic.Uint64 // the highest oid known to be stored or given out by a backend

	// Where the register is of a term, see ahead:
	termed           bool
	spare            oidRange // what comes after mark, if its mark is not 0
	step             OID
	reserving        bool
	reserved, failed time.Time
}

// oidRange are oids that were reserved, up to and including mark.
type oidRange struct{ next, mark OID }

// raise keeps the source above oid, unless that leaves no greater ones: then it stays
// below.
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
			o.ahead()
		}
		if o.next > o.mark && o.spare.mark != 0 {
			o.next, o.mark, o.spare = o.spare.next, o.spare.mark, oidRange{}
			continue // the floor may lie in it
		}
		if o.next > o.mark {
			step := OID(max(oidStep, n))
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

// now is the mirror's clock.
func (m *Mirror) now() time.Time { return m.cfg.Clock() }
