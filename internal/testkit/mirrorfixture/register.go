package mirrorfixture

import (
	"context"
	"errors"
	"sync"

	"github.com/zeoraid/raidstorage"
)

// Register is a membership store with fault injection.
type Register struct {
	Stored raidstorage.MemoryRegister // the stored state, regardless of what callers receive

	mu    sync.Mutex // guards the fields below
	fault func(next raidstorage.Membership) RegisterFault
	late  []raidstorage.Membership // delayed updates, which Deliver stores
	dead  bool
}

// RegisterFault is a fault of one CompareAndSet call.
type RegisterFault int

// The faults of a membership store.
const (
	RegisterWorks      RegisterFault = iota
	RegisterFails                    // the update is not stored, and the call fails
	RegisterLosesReply               // the update is stored, but the call fails
	RegisterIsLate                   // the call fails, and Deliver stores the update later
	RegisterDies                     // the update is stored, and all later calls fail
	RegisterIsGone                   // the update is not stored, and all later calls fail
)

// ErrRegister is the error of an injected fault.
var ErrRegister = errors.New("the membership store is not responding")

// On sets the function that chooses the fault of each CompareAndSet. nil means no faults.
func (r *Register) On(fault func(next raidstorage.Membership) RegisterFault) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.fault = fault
}

// Cut makes all further calls fail, to simulate a crash of the mirror's process.
func (r *Register) Cut() { r.mu.Lock(); r.dead = true; r.mu.Unlock() }

// Renew ends all faults.
func (r *Register) Renew() { r.mu.Lock(); r.dead, r.fault = false, nil; r.mu.Unlock() }

// Deliver applies the delayed updates and returns their results.
func (r *Register) Deliver() (errs []error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, next := range r.late {
		errs = append(errs, r.Stored.CompareAndSet(context.Background(), next))
	}
	r.late = nil
	return errs
}

func (r *Register) isDead() bool { r.mu.Lock(); defer r.mu.Unlock(); return r.dead }

// Load implements [raidstorage.Register].
func (r *Register) Load(ctx context.Context) (raidstorage.Membership, error) {
	if r.isDead() {
		return raidstorage.Membership{}, ErrRegister
	}
	return r.Stored.Load(ctx)
}

// Reserve implements [raidstorage.Register].
func (r *Register) Reserve(ctx context.Context, floor, step raidstorage.Marks) (raidstorage.Marks, error) {
	if r.isDead() {
		return raidstorage.Marks{}, ErrRegister
	}
	return r.Stored.Reserve(ctx, floor, step)
}

// CompareAndSet implements [raidstorage.Register], subject to the faults set with On.
func (r *Register) CompareAndSet(ctx context.Context, next raidstorage.Membership) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	what := RegisterWorks
	if r.fault != nil {
		what = r.fault(next)
	}
	switch {
	case what == RegisterDies && !r.dead:
		r.dead = true
		return errors.Join(r.Stored.CompareAndSet(ctx, next), ErrRegister)
	case r.dead || what == RegisterFails:
		return ErrRegister
	case what == RegisterIsGone:
		r.dead = true
		return ErrRegister
	case what == RegisterIsLate:
		r.late = append(r.late, next)
		return ErrRegister
	case what == RegisterLosesReply:
		return errors.Join(r.Stored.CompareAndSet(ctx, next), ErrRegister)
	}
	return r.Stored.CompareAndSet(ctx, next)
}
