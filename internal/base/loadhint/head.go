package loadhint

import (
	"context"
	"sync/atomic"
)

// Head carries the optional inputs and results of one call of LastTID, in the context of that call.
//
// Its presence asks for an up-to-date tid, because a snapshot, a feed or a copy will be based on the result. A storage
// that does not see commits by itself must then look for them. The storage may also describe the result in
// the Head. The caller reads those fields only after the call has succeeded.
type Head struct {
	// Position is set by the caller to a tid that it has seen before, or is 0.
	Position uint64
	// Waits is set by a caller that will wait for commits, and so needs Changed.
	Waits bool

	// Frozen reports that the result will never change.
	Frozen bool
	// Origin is the last tid of the database of which the storage is a delayed replica, or 0.
	Origin uint64
	// Packed is the last transaction that a pack is known to have reached, or 0. The log cannot show
	// this tid if the pack has removed the transaction.
	Packed uint64
	// Changed is closed when the storage may have moved on from the tid Announced. It is nil if the storage has no [Signal].
	Changed   <-chan struct{}
	Announced uint64

	breaks *atomic.Uint64 // the storage's counter; nil unless the storage has called Watch
	seen   uint64         // the value of breaks at that time
	ctx    headContext
}

// headContext is the context that carries a Head. It is a field of the Head, to save storage.View an allocation.
type headContext struct {
	context.Context
	head *Head
}

type headKey struct{}

func (c *headContext) Value(key any) any {
	if key == (headKey{}) {
		return c.head
	}
	return c.Context.Value(key)
}

// Context returns the context for the call.
func (h *Head) Context(parent context.Context) context.Context {
	h.ctx = headContext{parent, h}
	return &h.ctx
}

// HeadOf returns the Head of ctx, or nil.
func HeadOf(ctx context.Context) *Head {
	h, _ := ctx.Value(headKey{}).(*Head)
	return h
}

// Watch is called by a storage before it determines the result. The storage increments breaks whenever
// its history may have been replaced, as by a truncation, another file or a new connection.
func (h *Head) Watch(breaks *atomic.Uint64) { h.breaks, h.seen = breaks, breaks.Load() }

// Broken reports whether the storage has signaled, since the call of LastTID, that its history may have been replaced.
func (h *Head) Broken() bool { return h.breaks != nil && h.breaks.Load() != h.seen }

// Unbroken reports whether the storage is known to have continued its history since the call of LastTID. It is not
// the opposite of Broken: both are false for a storage that does not call Watch.
func (h *Head) Unbroken() bool { return h.breaks != nil && !h.Broken() }
