package storagetest_test

import (
	"context"
	"encoding/json"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// brokenMembershipStore is an in-memory membership store that violates a rule.
type brokenMembershipStore struct {
	raidstorage.MemoryRegister
	set     func(r *raidstorage.MemoryRegister, ctx context.Context, next raidstorage.Membership) error
	reserve func(r *raidstorage.MemoryRegister, ctx context.Context, floor, step raidstorage.Marks) (raidstorage.Marks, error)
	note    func(r *raidstorage.MemoryRegister, name string, note json.RawMessage) error
}

func (b *brokenMembershipStore) CompareAndSet(ctx context.Context, next raidstorage.Membership) error {
	if b.set != nil {
		return b.set(&b.MemoryRegister, ctx, next)
	}
	return b.MemoryRegister.CompareAndSet(ctx, next)
}

func (b *brokenMembershipStore) Reserve(ctx context.Context, floor, step raidstorage.Marks) (raidstorage.Marks, error) {
	if b.reserve != nil {
		return b.reserve(&b.MemoryRegister, ctx, floor, step)
	}
	return b.MemoryRegister.Reserve(ctx, floor, step)
}

func (b *brokenMembershipStore) WriteNote(ctx context.Context, name string, note json.RawMessage) error {
	if b.note != nil {
		return b.note(&b.MemoryRegister, name, note)
	}
	return b.MemoryRegister.WriteNote(ctx, name, note)
}

// TestSuiteRejectsBrokenMembershipStores checks that the suite rejects each broken membership store.
func TestSuiteRejectsBrokenMembershipStores(t *testing.T) {
	t.Parallel()
	type memory = raidstorage.MemoryRegister
	type marks = raidstorage.Marks
	for name, broken := range map[string]*brokenMembershipStore{
		"the store stores any epoch": {set: func(r *memory, ctx context.Context, next raidstorage.Membership) error {
			have, err := r.Load(ctx)
			if err != nil || have.Epoch >= next.Epoch {
				return r.CompareAndSet(ctx, next)
			}
			for epoch := have.Epoch + 1; epoch < next.Epoch; epoch++ {
				_ = r.CompareAndSet(ctx, raidstorage.Membership{Epoch: epoch})
			}
			return r.CompareAndSet(ctx, next)
		}},
		"the store forgets a part of the record": {set: func(r *memory, ctx context.Context, next raidstorage.Membership) error {
			next.Held = nil
			return r.CompareAndSet(ctx, next)
		}},
		"the store stores what was given up": {set: func(r *memory, ctx context.Context, next raidstorage.Membership) error {
			return r.CompareAndSet(context.WithoutCancel(ctx), next)
		}},
		"the store reserves nothing": {reserve: func(r *memory, ctx context.Context, floor, _ marks) (marks, error) {
			return r.Reserve(ctx, floor, marks{})
		}},
		"the store forgets the floor": {reserve: func(r *memory, ctx context.Context, _, step marks) (marks, error) {
			return r.Reserve(ctx, marks{}, step)
		}},
		"the store has one note": {note: func(r *memory, _ string, note json.RawMessage) error {
			return r.WriteNote(context.Background(), "one", note)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			failed := 0
			for _, c := range storagetest.RegisterCases(func(testing.TB) raidstorage.Register {
				return &brokenMembershipStore{set: broken.set, reserve: broken.reserve, note: broken.note}
			}) {
				failed += len(runCase(t, c))
			}
			if failed == 0 {
				t.Error("all cases pass")
			}
		})
	}
}
