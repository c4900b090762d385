package maintenance

import (
	"context"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/storage"
)

// A pack yields to an urgent recovery, one that restores lost redundancy, because that matters more than
// disk space (rule V6). The two still never overlap: the pack stops, the recovery runs, and the pack
// starts over. The pack pins itself during the phases in which it cannot stop. If the recovery has to wait, the
// pack stops taking turns with clients (rule N4).

const (
	// packGrace is how long a pack runs before it yields, so that a short one simply completes.
	packGrace = 2 * time.Second
	// maxOvertakes is how often one backend may postpone packs before one of them ends for another
	// reason. It keeps a flapping backend from starving them.
	maxOvertakes = 2
)

// runningPack is one hold of the lock by a pack. Lock.mu guards its fields.
type runningPack struct {
	job       *loadhint.Job
	cancel    func()
	timer     *time.Timer
	graceOver bool               // packGrace has passed
	pinned    bool               // the pack is in a phase that cannot yield
	yielded   *storage.BusyError // names the recovery that has canceled the pack, if any

	resumePacing func() // nil until an urgent recovery has to wait
}

func (p *runningPack) mayYield() bool { return p.graceOver && !p.pinned }

// startPackLocked starts the grace period of the pack that has just acquired the lock.
func (l *Lock[P]) startPackLocked(job *loadhint.Job, cancel func()) *runningPack {
	p := &runningPack{job: job, cancel: cancel}
	p.timer = time.AfterFunc(packGrace, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		p.graceOver = true
		l.retryRecoveriesLocked()
	})
	return p
}

// endPackLocked ends the running pack, if any.
func (l *Lock[P]) endPackLocked() {
	if p := l.running; p != nil {
		p.timer.Stop()
		if p.resumePacing != nil {
			p.resumePacing()
		}
		l.running = nil
		if p.yielded == nil {
			clear(l.overtakes)
		}
	}
}

// PinPack keeps the running pack from yielding. If it has yielded already, PinPack returns why. Only
// that pack may call it.
func (l *Lock[P]) PinPack() *storage.BusyError {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.running.pinned = true
	return l.running.yielded
}

// UnpinPack undoes PinPack.
func (l *Lock[P]) UnpinPack() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.running.pinned = false
	l.retryRecoveriesLocked()
}

// retryRecoveriesLocked makes the waiting recoveries try again, if the running pack would yield to them.
func (l *Lock[P]) retryRecoveriesLocked() {
	if l.running != nil && l.running.mayYield() {
		l.wakeLocked()
		l.retryRecoveries()
	}
}

// CheckRecovery returns a [*storage.BusyError] if the recovery of a backend cannot start now. Only an
// urgent one overtakes a pack or a change.
func (l *Lock[P]) CheckRecovery(backend string, urgent bool) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.checkRecoveryLocked(backend, urgent)
}

// AwaitRecovery waits until CheckRecovery would return nil.
func (l *Lock[P]) AwaitRecovery(ctx context.Context, backend string, urgent bool) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.checkRecoveryLocked(backend, urgent) != nil {
		if err := l.awaitLocked(ctx); err != nil {
			return err
		}
	}
	return nil
}

// BeginRecovery starts the recovery of a backend and returns the function that ends it, or returns the
// error of CheckRecovery. If a pack runs, it cancels the pack and waits until that has released the lock.
func (l *Lock[P]) BeginRecovery(ctx context.Context, backend string, urgent bool) (end func(), err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.checkRecoveryLocked(backend, urgent); err != nil {
		return nil, err
	}
	if _, counts := l.mayOvertakeLocked(backend); counts && l.pack != nil {
		l.overtakes[backend]++
	}
	o := &operation{what: "recovery of " + backend, backend: backend}
	end = l.joinLocked(o) // the next pack waits for it
	pack := l.running
	if pack != nil && pack.yielded == nil {
		pack.yielded = o.blocks("pack")
		pack.yielded.Reason = "it has interrupted the pack"
		pack.cancel()
	}
	for pack != nil && l.running == pack {
		if err := l.awaitLocked(ctx); err != nil {
			l.leaveLocked(o)
			return nil, err
		}
	}
	return end, nil
}

func (l *Lock[P]) checkRecoveryLocked(backend string, urgent bool) error {
	if may, _ := l.mayOvertakeLocked(backend); may && urgent {
		return nil
	}
	if busy := l.exclusiveLocked("recover " + backend); busy != nil {
		if pack := l.running; pack != nil && urgent && pack.resumePacing == nil {
			pack.resumePacing = pack.job.SuspendPacing()
		}
		return busy
	}
	return nil
}

// mayOvertakeLocked reports whether the recovery of a backend may precede the pack or change that runs
// or waits, and whether that counts toward maxOvertakes.
func (l *Lock[P]) mayOvertakeLocked(backend string) (may, counts bool) {
	for o := range l.shared {
		if o.backend == "" && o.yield == nil {
			return true, false // they wait for a verification anyway, which may take hours
		}
	}
	switch pack := l.running; {
	case l.change != nil:
		return false, false
	case pack != nil && pack.yielded != nil:
		return true, false
	case pack == nil && len(l.shared) == 0, pack != nil && !pack.mayYield():
		return false, false
	}
	return l.overtakes[backend] < maxOvertakes, true
}
