package guard

import (
	"context"
	"errors"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/storage"
)

// A failure of these calls is no fault, because it leaves the data unchanged. The pack reports it.

var (
	_ storage.KeptFinder    = (*Storage)(nil)
	_ storage.StagedPacker  = (*Storage)(nil)
	_ storage.PackEstimator = (*Storage)(nil)
	_ storage.Truncater     = (*Storage)(nil)
)

func (r *Replica) packPolicy() deadline.Policy { return r.detached(r.owner.Timeouts().Pack) }

// long makes a call under a detached policy. fn gets a function that runs decide in the caller's goroutine.
func long[T any](ctx context.Context, r *Replica, policy deadline.Policy, decide func(context.Context) error,
	fn func(ctx context.Context, decide func(context.Context) error) (T, error)) (T, error) {
	return deadline.CallWithCallback(ctx, policy, func() error { return decide(ctx) },
		func(ctx context.Context, decide func(context.Context) error) (T, error) {
			return protect(r, func() (T, error) { return fn(ctx, decide) })
		})
}

// longAs is like long, for a method of the optional interface C that has no callback.
func longAs[C, T any](ctx context.Context, s *Storage, policy deadline.Policy, fn func(context.Context, C) (T, error)) (none T, _ error) {
	capability, err := storage.Can[C](s.r.raw)
	if err != nil {
		return none, err
	}
	return long(ctx, s.r, policy, nil, func(ctx context.Context, _ func(context.Context) error) (T, error) { return fn(ctx, capability) })
}

// Packing reports whether a call of Pack is running, even one that was abandoned.
func (r *Replica) Packing() bool { return r.packs.Load() > 0 }

// Pack implements [storage.Packer]. An abandoned call may still take effect later, so no other pack starts until
// it has returned. That does not concern a pack to time 0, which leaves the log as it is.
func (s *Storage) Pack(ctx context.Context, opts storage.PackOptions) error {
	_, err := longAs(ctx, s, s.r.packPolicy(), func(ctx context.Context, packer storage.Packer) (none struct{}, _ error) {
		if opts.Through != 0 {
			defer s.r.packs.Add(-1)
			if s.r.packs.Add(1) > 1 {
				return none, errors.New("an earlier pack of this backend is still running")
			}
		}
		return none, packer.Pack(ctx, opts)
	})
	return err
}

// FindGarbage implements [storage.GarbageFinder]. decide is never called after FindGarbage has returned.
func (s *Storage) FindGarbage(ctx context.Context, through storage.TID, decide func(context.Context) error) ([]storage.OID, error) {
	return long(ctx, s.r, s.r.packPolicy(), decide, func(ctx context.Context, decide func(context.Context) error) ([]storage.OID, error) {
		return storage.Forwarder{Inner: s.r.raw}.FindGarbage(ctx, through, decide)
	})
}

// FindKept implements [storage.KeptFinder]. decide is never called after FindKept has returned.
func (s *Storage) FindKept(ctx context.Context, through storage.TID, decide func(context.Context) error) (garbage, kept []storage.OID, err error) {
	found, err := long(ctx, s.r, s.r.packPolicy(), decide, func(ctx context.Context, decide func(context.Context) error) (found [2][]storage.OID, err error) {
		found[0], found[1], err = storage.Forwarder{Inner: s.r.raw}.FindKept(ctx, through, decide)
		return found, err
	})
	return found[0], found[1], err
}

// EstimatePack implements [storage.PackEstimator].
func (s *Storage) EstimatePack(ctx context.Context, opts storage.PackOptions) (storage.PackEstimate, error) {
	return longAs(ctx, s, s.r.packPolicy(), func(ctx context.Context, estimator storage.PackEstimator) (storage.PackEstimate, error) {
		return estimator.EstimatePack(ctx, opts)
	})
}

// TruncateAfter implements [storage.Truncater]. The storage copies what it removes, which may be as much as a pack writes.
func (s *Storage) TruncateAfter(ctx context.Context, tid, last storage.TID) error {
	_, err := longAs(ctx, s, s.r.packPolicy(), func(ctx context.Context, truncater storage.Truncater) (none struct{}, _ error) {
		return none, truncater.TruncateAfter(ctx, tid, last)
	})
	return err
}

// StagePack implements [storage.StagedPacker].
func (s *Storage) StagePack(ctx context.Context, opts storage.PackOptions) (storage.StagedPack, error) {
	staged, err := s.Stage(ctx, opts)
	if err != nil {
		return nil, err
	}
	return staged, nil
}

// Stage is like StagePack, with a result of the concrete type.
func (s *Storage) Stage(ctx context.Context, opts storage.PackOptions) (*StagedPack, error) {
	policy := s.r.packPolicy()
	policy.Late = func(staged any) { _ = staged.(storage.StagedPack).End(context.WithoutCancel(ctx)) } // nothing was changed
	staged, err := longAs(ctx, s, policy, func(ctx context.Context, packer storage.StagedPacker) (storage.StagedPack, error) {
		return packer.StagePack(ctx, opts)
	})
	if err != nil {
		return nil, err
	}
	return &StagedPack{serial: newSerial(s.r), raw: staged}, nil
}

// serial orders the calls to a value that is not safe for concurrent use. A call that was abandoned on a hung
// disk may still be running when the next one is made.
type serial struct {
	r    *Replica
	slot chan struct{} // a mutex that Busy can inspect
}

func newSerial(r *Replica) serial { return serial{r, make(chan struct{}, 1)} }

// Busy reports whether an abandoned call is still running.
func (o serial) Busy() bool { return len(o.slot) > 0 }

func (o serial) lock() (unlock func()) {
	o.slot <- struct{}{}
	return func() { <-o.slot }
}

func (o serial) do(ctx context.Context, policy deadline.Policy, fn func(context.Context) error) error {
	_, err := long(ctx, o.r, policy, nil, func(ctx context.Context, _ func(context.Context) error) (none struct{}, _ error) {
		defer o.lock()()
		return none, fn(ctx)
	})
	return err
}

// StagedPack is a guarded [storage.StagedPack].
type StagedPack struct {
	serial
	raw storage.StagedPack
}

// Relinked implements [storage.StagedPack]. decide is never called after Relinked has returned.
func (p *StagedPack) Relinked(ctx context.Context, after storage.TID, decide func(context.Context) error) ([]storage.OID, error) {
	return long(ctx, p.r, p.r.packPolicy(), decide, func(ctx context.Context, decide func(context.Context) error) ([]storage.OID, error) {
		defer p.lock()()
		return p.raw.Relinked(ctx, after, decide)
	})
}

// CatchUp implements [storage.StagedPack].
func (p *StagedPack) CatchUp(ctx context.Context) error {
	return p.do(ctx, p.r.packPolicy(), p.raw.CatchUp)
}

// Switch implements [storage.StagedPack]. Like a finish, it is not canceled by a fault.
func (p *StagedPack) Switch(ctx context.Context) error {
	policy := p.r.detached(p.r.owner.Timeouts().Switch)
	policy.Abort = nil
	return p.do(ctx, policy, p.raw.Switch)
}

// End implements [storage.StagedPack].
func (p *StagedPack) End(ctx context.Context) error { return p.do(ctx, p.r.packPolicy(), p.raw.End) }

// EndLater ends a pack that is [StagedPack.Busy] when its call has returned, and passes the result to ended.
func (p *StagedPack) EndLater(ctx context.Context, ended func(error)) {
	p.r.owner.Start(func() {
		p.lock()()
		policy := p.r.packPolicy()
		policy.Abort = nil // that call has probably caused a fault
		ended(p.do(ctx, policy, p.raw.End))
	})
}
