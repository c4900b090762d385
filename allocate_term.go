package raidstorage

// Ids where front-ends take turns, and the register is a service that may be out for a while
// (H15). Commits go on meanwhile:
//
// Tids carry the front-end's term in their lowest bits, so that no two of them give the same one.
// What they reserve only tells the next one from where to count, and tells its recoveries what
// nobody acknowledged (V12). So it is reserved ahead, and not waited for when the register is out.
//
// Oids have no room for that. They are reserved ahead, the more the faster they are used.

import (
	"context"
	"fmt"
	"sync"
	"time"
)

// Termed is a fenced membership store: a [Register] that is valid for one leadership term of
// a mirror with several servers.
type Termed interface {
	// Term returns the number of the term. Later terms have higher numbers.
	Term() uint64
}

// termBits are the lowest ones of a tid: fewer than tidGap has room for, so that they cost nothing.
const termBits = 6

func termOf(r Register) (t Termed, ok bool) {
	t, ok = r.(Termed)
	return t, ok
}

const (
	// reservePatience is how long a commit waits for a register that has answered before.
	reservePatience = time.Second
	// reserveAgain is the pause after a failed reservation.
	reserveAgain = time.Second
	// mostOIDs bounds how many oids are reserved at a time, and quickly what makes them more.
	mostOIDs = 1 << 20
	quickly  = time.Minute
)

// signed returns the first tid from tid on that carries the term.
func signed(tid TID, term uint64) TID {
	const all = 1<<termBits - 1
	return tid + (TID(term)-tid)&all
}

// marker keeps the mark of tids ahead of those that are given, in the background.
type marker struct {
	m *Mirror

	mu     sync.Mutex // guards the fields below
	mark   TID
	ended  chan struct{} // closed when the reservation under way has ended; nil: there is none
	failed time.Time     // when the last one did, zero if it did not
}

// keep has tids be reserved beyond tid. It waits only if tid itself is not, and the register
// answers as a rule.
func (k *marker) keep(ctx context.Context, tid, now TID) {
	k.mu.Lock()
	if k.ended == nil && runsOut(k.mark, tid, now) && time.Since(k.failed) > reserveAgain {
		ended := make(chan struct{})
		if k.m.run(func() { k.reserve(tid, now, ended) }) {
			k.ended = ended
		}
	}
	ended, wait := k.ended, tid > k.mark && k.failed.IsZero()
	k.mu.Unlock()
	if ended == nil || !wait {
		return
	}
	patience := time.NewTimer(reservePatience)
	defer patience.Stop()
	select {
	case <-ended:
	case <-patience.C:
		k.fails(ended, fmt.Errorf("no answer after %v", reservePatience)) // the next commit does not wait
	case <-ctx.Done():
	}
}

func (k *marker) reserve(tid, now TID, ended chan struct{}) {
	defer close(ended)
	// Up to the clock's reading too, so that a load of old transactions does not wait for each.
	floor, step := max(tid, now), stepAfter(tid, now)
	from, err := k.m.reserve(k.m.ctx, Marks{TID: floor}, Marks{TID: step})
	if err != nil {
		k.fails(ended, err)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.ended = nil
	if err == nil {
		k.mark, k.failed = from.TID+step, time.Time{}
	}
}

// fails notes that a reservation has failed, or takes long, if it is still the one under way. The
// log has the first of several.
func (k *marker) fails(ended chan struct{}, err error) {
	k.mu.Lock()
	concerns := k.ended == ended
	news := concerns && k.failed.IsZero()
	if concerns {
		k.failed = time.Now()
	}
	k.mu.Unlock()
	if news && !isA[*DeposedError](err) && !k.m.closing() {
		k.m.cfg.Logger.Warn("membership store is not responding; commits continue", "err", err)
	}
}

// prepare has the first range reserved before anybody asks for an oid: the register may be out by then.
func (o *oidSource) prepare() {
	if o.termed {
		o.m.run(func() { _, _ = o.take(o.m.ctx, 1) }) // whoever needs one is told if it fails
	}
}

// ahead reserves the next range of oids while the present one is used. The caller has the slot.
func (o *oidSource) ahead() {
	if o.mark == 0 || o.reserving || o.spare.mark != 0 || time.Since(o.failed) < reserveAgain {
		return
	}
	if o.step = max(o.step, oidStep); time.Since(o.reserved) < quickly {
		o.step = min(2*o.step, mostOIDs)
	}
	floor, step := o.mark, o.step
	o.reserving = o.m.run(func() {
		from, err := o.m.reserve(o.m.ctx, Marks{OID: floor}, Marks{OID: step})
		o.slot <- struct{}{}
		defer func() { <-o.slot }()
		o.reserving = false
		if err != nil || from.OID > MaxGivenOID-step {
			o.failed = time.Now() // whoever needs one is told
			return
		}
		o.spare, o.reserved, o.failed = oidRange{from.OID + 1, from.OID + step}, time.Now(), time.Time{}
	})
}
