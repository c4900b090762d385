package allocate

import (
	"context"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// TIDStep is how far ahead of the clock tids are reserved: ten seconds per write of the membership
// store. After a crash, the first tids may lie up to 1.5 steps in the future.
const TIDStep = storage.TID(10 * (1 << 32) / 60)

// minTIDStep is the smallest reservation: 100 ms, enough for 50,000 commits while tids are
// ahead of the clock and only TIDGap apart.
const minTIDStep = TIDStep / 100

// stepAfter returns how many tids to reserve after tid at the time now. The distance by which
// tid is already ahead is deducted. Every crash skips the reserved range, so full steps
// would move tids another ten seconds into the future each time.
func stepAfter(tid, now storage.TID) storage.TID {
	return TIDStep - min(tid-min(tid, now), TIDStep-minTIDStep)
}

// runsOut reports whether the range that ends at mark should be extended: either the clock or
// the tids that are ahead of it will reach the mark soon.
func runsOut(mark, tid, now storage.TID) bool {
	return min(tid, now)+TIDStep/2 > mark || tid+minTIDStep/2 > mark
}

// TIDGap is the minimum distance between tids: 1 µs, rounded up. A ZEO server takes its pack time
// as floating-point seconds, precise to 0.25 µs, and must not mistake a later transaction for an
// earlier one.
const TIDGap = storage.TID(1<<32)/60_000_000 + 1

// scatter returns a random tid up to 50 ms after mark, the last one that may be in use. A restored copy of
// the membership store has the same mark, and must not repeat the tids that followed it (rule C2).
func scatter(mark storage.TID) storage.TID {
	if mark == 0 {
		return 0
	}
	return mark + rand.N(minTIDStep/2)
}

// TIDs allocates tids that are unique over the life of the mirror (rule C2). The mirror's commit slot
// serializes the calls that allocate.
type TIDs struct {
	cfg  *Config
	last atomic.Uint64 // the last tid allocated; written with the commit slot held
	mark atomic.Uint64 // the last tid reserved; written with the commit slot held
	// prefetchFailed is when prefetch last failed.
	prefetchFailed time.Time
	// failing is why no tid can be reserved, which blocks commits.
	failing atomic.Pointer[error]
	// reserved is the last tid that a predecessor may have allocated. start may be slightly later, and
	// last equals it until the first allocation.
	reserved, start storage.TID
	// headroom is the end of the reserved range that is kept for prepared transactions (rule A6). It
	// is much smaller than minTIDStep.
	headroom storage.TID
	// ahead manages the reservation in a cluster, instead of mark.
	ahead tidReserver
}

// NewTIDs returns a source that allocates once [TIDs.Resume] has been called.
func NewTIDs(cfg Config) *TIDs {
	return &TIDs{cfg: &cfg, headroom: storage.TID(cfg.Headroom) * TIDGap}
}

// Range is the tids in (After, Through]. It converts to raidstorage.Tail.
type Range struct{ After, Through storage.TID }

// Resume initializes t from the stored mark. It takes over the tids that a clean shutdown left unused,
// because skipping them would date the next commits in the future. Only one start can do so: it raises
// the epoch before it allocates, which invalidates the checkpoint (rule C2).
func (t *TIDs) Resume(mark storage.TID, unused Range) {
	t.reserved, t.start = mark, scatter(mark)
	if noLaterReservation := unused.Through == mark; noLaterReservation {
		t.reserved, t.start = unused.After, unused.After
		if storage.TIDFromTime(t.cfg.Clock()) <= t.start { // otherwise the clock makes the next tid unique
			t.start = scatter(t.start)
		}
	}
	t.mark.Store(uint64(mark))
	t.last.Store(uint64(t.start))
	t.ahead = tidReserver{cfg: t.cfg, mark: mark}
}

// Inherited returns the last tid that a predecessor may have allocated.
func (t *TIDs) Inherited() storage.TID { return t.reserved }

// Last returns the last tid that may be in use, and whether it was allocated or claimed since [TIDs.Resume].
func (t *TIDs) Last() (tid storage.TID, isOwn bool) {
	tid = storage.TID(t.last.Load())
	return tid, tid != t.start
}

// Failure returns why no tid can be reserved, or nil.
func (t *TIDs) Failure() error {
	if err := t.failing.Load(); err != nil {
		return *err
	}
	return nil
}

// Unused returns the rest of the reserved range. The caller holds the commit slot, and allocates no
// further tid.
func (t *TIDs) Unused() Range {
	t.ahead.mu.Lock()
	defer t.ahead.mu.Unlock()
	last, mark := storage.TID(t.last.Load()), max(storage.TID(t.mark.Load()), t.ahead.mark)
	if last >= mark {
		return Range{}
	}
	return Range{After: last, Through: mark}
}

// Next returns a tid that is at least TIDGap later than last and than every allocated tid. The
// caller holds the commit slot.
func (t *TIDs) Next(ctx context.Context, last storage.TID) (storage.TID, error) {
	clock := t.cfg.Clock()
	tid := storage.NextTID(clock, max(last, storage.TID(t.last.Load()))+TIDGap-1)
	now := t.now(clock, last)
	switch {
	case t.cfg.Term != nil:
		tid = withTerm(tid, t.cfg.Term())
		t.ahead.extend(ctx, tid, now)
	case tid > storage.TID(t.mark.Load()):
		step := stepAfter(tid, now)
		from, err := t.reserve(ctx, tid, step)
		if err != nil {
			return 0, err
		}
		tid = max(tid, t.taken(from, tid)+TIDGap)
		t.mark.Store(uint64(from.TID + step))
	case runsOut(storage.TID(t.mark.Load()), tid, now) && time.Since(t.prefetchFailed) > reserveRetryInterval:
		t.prefetch(ctx, tid, stepAfter(tid, now))
	}
	t.last.Store(uint64(tid))
	return tid, nil
}

// taken returns the last tid that must be skipped after a reservation above floor has returned from.
func (t *TIDs) taken(from Marks, floor storage.TID) storage.TID {
	if t.cfg.Exclusive {
		return floor
	}
	return from.TID
}

// now returns the time from which reservations count: the clock, or seen if that is a later
// tid from another source. Such tids follow another clock and would outrun small steps.
func (t *TIDs) now(clock time.Time, seen storage.TID) storage.TID {
	if seen > storage.TID(t.last.Load()) {
		return max(storage.TIDFromTime(clock), seen)
	}
	return storage.TIDFromTime(clock)
}

// reserve reserves the range that a commit needs now. Failure reports an error until the membership
// store works again, which is polled because there may be no further commit.
func (t *TIDs) reserve(ctx context.Context, floor, step storage.TID) (Marks, error) {
	from, err := t.cfg.Reserve(ctx, Marks{TID: floor}, Marks{TID: step})
	if err != nil && ctx.Err() != nil {
		return from, err // the caller has canceled
	}
	if err == nil {
		t.failing.Store(nil)
	} else if t.failing.Swap(new(err)) == nil {
		t.cfg.Logger.Error("membership store failed; commits are blocked", "err", err)
		t.cfg.Start(t.awaitRegister)
	}
	return from, err
}

// awaitRegister retries an empty reservation until the membership store accepts it.
func (t *TIDs) awaitRegister() {
	attempts := t.cfg.Retry
	for attempts.Wait(t.cfg.Context) == nil {
		if _, err := t.cfg.Reserve(t.cfg.Context, Marks{}, Marks{}); err == nil {
			t.failing.Store(nil)
			return
		}
	}
}

// prefetch extends the reserved range before it runs out.
func (t *TIDs) prefetch(ctx context.Context, tid, step storage.TID) {
	ctx, cancel := context.WithTimeout(ctx, reserveTimeout)
	defer cancel()
	from, err := t.cfg.Reserve(ctx, Marks{TID: tid}, Marks{TID: step})
	if err != nil || uint64(from.TID) != t.mark.Load() && !t.cfg.Exclusive {
		t.prefetchFailed = time.Now() // the commit that needs the range reserves it, and sees any error
		return
	}
	t.mark.Store(uint64(from.TID + step))
}

// EnsureHeadroom makes sure that all prepared transactions can get a tid that is not before the
// current time, even if the membership store fails. The caller holds the commit slot.
func (t *TIDs) EnsureHeadroom(ctx context.Context, last storage.TID) error {
	clock := t.cfg.Clock()
	tid := max(storage.TIDFromTime(clock), last, storage.TID(t.last.Load()))
	if t.cfg.Term != nil {
		t.ahead.extend(ctx, tid+t.headroom, t.now(clock, last))
		return nil
	}
	if tid+t.headroom <= storage.TID(t.mark.Load()) {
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

// NextReserved is like Next, but does not depend on the membership store. If the clock has left the
// reserved range, the tid stays behind the clock, but not before prepared, the time of the prepare.
func (t *TIDs) NextReserved(ctx context.Context, last, prepared storage.TID) (storage.TID, error) {
	least := max(last, storage.TID(t.last.Load())) + TIDGap
	if t.cfg.Term == nil && least > storage.TID(t.mark.Load()) { // only after a foreign transaction
		return t.Next(ctx, last)
	}
	clock := t.cfg.Clock()
	tid, now := max(least, storage.TIDFromTime(clock)), t.now(clock, last)
	if t.cfg.Term != nil {
		// The leader may have been cut off since the prepare. Only its own backend then gets the
		// transaction, and needs an operator unless the tid was reserved (rule V12).
		mark := max(t.ahead.extend(ctx, tid, now), t.headroom)
		tid = withTerm(max(least, prepared, min(tid, mark-t.headroom)), t.cfg.Term())
	} else {
		if mark := storage.TID(t.mark.Load()); runsOut(mark, tid, now) && time.Since(t.prefetchFailed) > reserveRetryInterval {
			t.prefetch(ctx, min(tid, mark), stepAfter(tid, now))
		}
		tid = max(least, min(tid, storage.TID(t.mark.Load())-t.headroom))
	}
	t.last.Store(uint64(tid))
	return tid, nil
}

// Claim ensures that tid, which was chosen elsewhere, is never allocated.
func (t *TIDs) Claim(ctx context.Context, tid storage.TID) error {
	switch {
	case t.cfg.Term != nil:
		t.ahead.extend(ctx, tid, t.now(t.cfg.Clock(), tid))
	case tid > storage.TID(t.mark.Load()):
		// Reserve up to the current time, so that importing old transactions does not write the
		// membership store for each of them.
		floor := max(tid, storage.TIDFromTime(t.cfg.Clock()))
		from, err := t.reserve(ctx, floor, TIDStep)
		if err != nil {
			return err
		}
		t.mark.Store(uint64(from.TID + TIDStep))
	}
	t.last.Store(max(t.last.Load(), uint64(tid)))
	return nil
}
