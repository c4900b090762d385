package raidstorage

import (
	"context"
	"errors"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/olddata"
)

// A pack yields to a recovery whose target has been opened, because redundancy matters more than
// disk space (rule V6). The two still never overlap: the pack stops, the recovery runs, and the pack
// starts over.
//
//	before the cut  Nothing has changed, and the prepared state is discarded.
//	from the cut    The pack does not yield until all backends are packed.
//	comparison      It yields if all backends are native, and so have removed the same set. The
//	                record is then as after a crash: unfinished, with all backends marked unpacked.

const (
	// packGrace is how long a pack runs before it yields, so that a short one simply completes.
	packGrace = 2 * time.Second
	// maxOvertakes is how often one backend may postpone packs before one of them ends for another
	// reason. It keeps a flapping backend from starving them.
	maxOvertakes = 2
)

// packTurn is one hold of the exclusion by a pack. exclusion.mu guards its fields.
type packTurn struct {
	cancel  context.CancelFunc
	timer   *time.Timer
	mature  bool       // packGrace has passed
	pinned  bool       // the pack is in a phase that cannot yield
	yielded *BusyError // names the recovery that has canceled the pack, if any
}

// runYielding runs the pack until it ends without having yielded.
func (p *packRun) runYielding(ctx context.Context) error {
	for {
		err := p.run(ctx)
		if err == nil || p.yielded == nil || ctx.Err() != nil {
			return err
		}
		p.m.cfg.Logger.Info("pack interrupted by a resync", "tid", p.through, "by", p.yielded.Holder)
		if p.cut == 0 && p.opts.NoWait {
			return p.yielded
		}
		ctx = olddata.Repeating(ctx, p.cut != 0)
		p = &packRun{m: p.m, opts: p.opts, limited: p.limited, failed: make(map[*session]error)}
		p.opts.NoWait = false // undo is refused until a pack that has made its cut is completed
	}
}

// compareYielding compares the backends. If a recovery interrupts it before it has found a
// difference, it sets p.yielded.
func (p *packRun) compareYielding(ctx context.Context) *packComparison {
	x := &p.m.exclusion
	if p.natives && !p.mixed {
		x.unpinPack()
	}
	c := p.compare(ctx)
	if yielded := x.pinPack(); yielded != nil && errors.Is(c.err, context.Canceled) {
		if c.err = yielded; len(c.lacks)+len(c.keeps) == 0 {
			p.yielded = yielded
		}
	}
	return c
}

// allowYield lets recoveries cancel the pack that has just acquired the lock.
func (x *exclusion) allowYield(cancel context.CancelFunc) {
	x.mu.Lock()
	defer x.mu.Unlock()
	t := &packTurn{cancel: cancel}
	t.timer = time.AfterFunc(packGrace, func() {
		x.mu.Lock()
		defer x.mu.Unlock()
		t.mature = true
		x.inviteLocked()
	})
	x.turn = t
}

// pinPack keeps the running pack from yielding. If it has yielded already, pinPack returns why.
func (x *exclusion) pinPack() *BusyError {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.turn.pinned = true
	return x.turn.yielded
}

// unpinPack undoes pinPack.
func (x *exclusion) unpinPack() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.turn.pinned = false
	x.inviteLocked()
}

// inviteLocked makes the waiting recoveries try again, if the running pack would yield to them.
func (x *exclusion) inviteLocked() {
	if t := x.turn; t != nil && t.mature && !t.pinned {
		x.wakeLocked()
		x.m.wakeAll()
	}
}

// endTurnLocked ends the turn of the running pack, if any.
func (x *exclusion) endTurnLocked() {
	if t := x.turn; t != nil {
		t.timer.Stop()
		if x.turn = nil; t.yielded == nil {
			x.overtakes = nil
		}
	}
}

// mayOvertakeLocked reports whether the recovery of b may precede the pack or reconfiguration that
// runs or waits, and whether that counts toward maxOvertakes.
func (x *exclusion) mayOvertakeLocked(b *backend) (may, counts bool) {
	for o := range x.others {
		if o.of == nil && o.yield == nil {
			return true, false // they wait for a verification anyway, which may take hours
		}
	}
	switch t := x.turn; {
	case x.change != nil:
		return false, false
	case t != nil && t.yielded != nil:
		return true, false
	case t == nil && len(x.others) == 0, t != nil && (t.pinned || !t.mature):
		return false, false
	}
	return x.overtakes[b.cfg.Name] < maxOvertakes, true
}

// blocksLocked returns a *BusyError if the recovery of b cannot start. Only an urgent one overtakes.
func (x *exclusion) blocksLocked(b *backend, urgent bool) *BusyError {
	if may, _ := x.mayOvertakeLocked(b); may && urgent {
		return nil
	}
	return x.busyLocked("recover " + b.cfg.Name)
}

// blocks is like blocksLocked, for a caller that does not hold x.mu.
func (x *exclusion) blocks(b *backend, urgent bool) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	if busy := x.blocksLocked(b, urgent); busy != nil {
		return busy
	}
	return nil
}

// awaitUnblocked waits until blocks would return nil.
func (x *exclusion) awaitUnblocked(ctx context.Context, b *backend, urgent bool) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	for x.blocksLocked(b, urgent) != nil {
		if err := x.awaitLocked(ctx); err != nil {
			return err
		}
	}
	return nil
}

// beginRecovery starts the recovery of b, or returns the error of blocks. If a pack runs, it cancels
// the pack and waits until that has released the lock.
func (x *exclusion) beginRecovery(ctx context.Context, b *backend, urgent bool) (*operation, error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if busy := x.blocksLocked(b, urgent); busy != nil {
		return nil, busy
	}
	if _, counts := x.mayOvertakeLocked(b); counts && x.pack != nil {
		if x.overtakes == nil {
			x.overtakes = make(map[string]int)
		}
		x.overtakes[b.cfg.Name]++
	}
	o := x.joinLocked(operation{what: "recovery of " + b.cfg.Name, of: b}) // the next pack waits for it
	t := x.turn
	if t != nil && t.yielded == nil {
		t.yielded = &BusyError{Op: "pack", Holder: o.what, Reason: "it has interrupted the pack", Since: o.since}
		t.cancel()
	}
	for t != nil && x.turn == t {
		if err := x.awaitLocked(ctx); err != nil {
			delete(x.others, o)
			x.wakeLocked()
			return nil, err
		}
	}
	return o, nil
}
