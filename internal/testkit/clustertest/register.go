package clustertest

import (
	"context"
	"encoding/json"

	"github.com/zeoraid/raidstorage"
)

// register is the membership store of a mirror for one term.
type register struct {
	term   *term
	mirror string
}

var (
	_ raidstorage.Register = (*register)(nil)
	_ raidstorage.Noter    = (*register)(nil)
	_ raidstorage.Notebook = (*register)(nil)
)

// apply calls do with the underlying store, unless the term has ended.
func (r *register) apply(ctx context.Context, name string, do func(*raidstorage.MemoryRegister) error) error {
	return r.term.call(ctx, name, func() error {
		all := r.term.election.service.registers
		if all[r.mirror] == nil {
			all[r.mirror] = new(raidstorage.MemoryRegister)
		}
		return do(all[r.mirror])
	})
}

// query is apply for a call with a result.
func query[V any](ctx context.Context, r *register, name string, do func(*raidstorage.MemoryRegister) (V, error)) (V, error) {
	var found V
	err := r.apply(ctx, name, func(stored *raidstorage.MemoryRegister) (err error) {
		found, err = do(stored)
		return err
	})
	if err != nil {
		var none V
		return none, err
	}
	return found, nil
}

// The methods below do not pass ctx on: Election.call has checked it, and it may be done by the time a
// deferred call is delivered.

func (r *register) Load(ctx context.Context) (raidstorage.Membership, error) {
	return query(ctx, r, "Load", func(stored *raidstorage.MemoryRegister) (raidstorage.Membership, error) {
		return stored.Load(context.Background())
	})
}

func (r *register) CompareAndSet(ctx context.Context, next raidstorage.Membership) error {
	return r.apply(ctx, "CompareAndSet", func(stored *raidstorage.MemoryRegister) error {
		return stored.CompareAndSet(context.Background(), next)
	})
}

func (r *register) Reserve(ctx context.Context, floor, step raidstorage.Marks) (raidstorage.Marks, error) {
	return query(ctx, r, "Reserve", func(stored *raidstorage.MemoryRegister) (raidstorage.Marks, error) {
		return stored.Reserve(context.Background(), floor, step)
	})
}

func (r *register) Note(ctx context.Context, n raidstorage.Note) error {
	return r.apply(ctx, "Note", func(stored *raidstorage.MemoryRegister) error { return stored.Note(context.Background(), n) })
}

func (r *register) Noted(ctx context.Context) (raidstorage.Note, error) {
	return query(ctx, r, "Noted", func(stored *raidstorage.MemoryRegister) (raidstorage.Note, error) {
		return stored.Noted(context.Background())
	})
}

func (r *register) WriteNote(ctx context.Context, name string, note json.RawMessage) error {
	return r.apply(ctx, "WriteNote", func(stored *raidstorage.MemoryRegister) error {
		return stored.WriteNote(context.Background(), name, note)
	})
}

func (r *register) ReadNote(ctx context.Context, name string) (json.RawMessage, error) {
	return query(ctx, r, "ReadNote", func(stored *raidstorage.MemoryRegister) (json.RawMessage, error) {
		return stored.ReadNote(context.Background(), name)
	})
}
