package mirrortest

import (
	"context"
	"errors"
	"sync"

	"github.com/zeoraid/raidstorage"
)

// Register is a register that a test hurts.
type Register struct {
	Stored raidstorage.MemoryRegister // what is stored, whatever callers are told

	mu    sync.Mutex // guards the fields below
	fault func(next raidstorage.Membership) RegisterFault
	late  []raidstorage.Membership // stored by Deliver
	dead  bool
}

// RegisterFault is what happens to one CompareAndSet.
type RegisterFault int

// The faults of a register.
const (
	RegisterWorks      RegisterFault = iota
	RegisterFails                    // nothing is stored, the caller gets an error
	RegisterLosesReply               // it is stored, the caller gets an error
	RegisterIsLate                   // the caller gets an error, and Deliver stores it later
	RegisterDies                     // it is stored, and nothing answers from then on
	RegisterIsGone                   // nothing is stored, and nothing answers from then on
)

// ErrRegister is what callers get.
var ErrRegister = errors.New("the membership store is not responding")

// On sets what happens to each CompareAndSet from now on; nil: nothing.
func (r *Register) On(fault func(next raidstorage.Membership) RegisterFault) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.fault = fault
}

// Cut lets nothing through any more, as the death of the mirror's process does.
func (r *Register) Cut() { r.mu.Lock(); r.dead = true; r.mu.Unlock() }

// Renew ends all faults.
func (r *Register) Renew() { r.mu.Lock(); r.dead, r.fault = false, nil; r.mu.Unlock() }

// Deliver stores what was late, and returns what the register said to it.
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

// Load is that of [raidstorage.Register].
func (r *Register) Load(ctx context.Context) (raidstorage.Membership, error) {
	if r.isDead() {
		return raidstorage.Membership{}, ErrRegister
	}
	return r.Stored.Load(ctx)
}

// Reserve is that of [raidstorage.Register].
func (r *Register) Reserve(ctx context.Context, floor, step raidstorage.Marks) (raidstorage.Marks, error) {
	if r.isDead() {
		return raidstorage.Marks{}, ErrRegister
	}
	return r.Stored.Reserve(ctx, floor, step)
}

// CompareAndSet is that of [raidstorage.Register], with what On has said.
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
