// Package pool recycles the buffers of an owner that may be short-lived, such as an open file.
//
// A [sync.Pool] is unsuitable as a field of such an owner. The runtime refers to each used pool for one more garbage
// collection, and thereby to its buffers, its owner and all that the owner refers to. That memory counts as live, and
// raises the next heap goal, so a process that keeps opening and closing files can grow without a bound.
package pool

import (
	"sync"
	"sync/atomic"
	"weak"
)

// Of is a pool that keeps neither its items nor its owner from being collected. The zero value is ready to use, and
// it is safe for concurrent use.
type Of[T any] struct {
	items atomic.Pointer[sync.Pool] // of weak.Pointer[T]; allocated apart from the owner
}

// Get removes an item from the pool, and reports whether there was one.
func (p *Of[T]) Get() (*T, bool) {
	for items := p.items.Load(); items != nil; {
		ref, ok := items.Get().(weak.Pointer[T])
		if !ok {
			break
		}
		if item := ref.Value(); item != nil {
			return item, true
		}
	}
	return nil, false
}

// Put offers an item for reuse until the next garbage collection.
func (p *Of[T]) Put(item *T) {
	if p.items.Load() == nil {
		p.items.CompareAndSwap(nil, new(sync.Pool))
	}
	//lint:ignore SA6002 a weak pointer is stored in an interface without an allocation
	p.items.Load().Put(weak.Make(item))
}
