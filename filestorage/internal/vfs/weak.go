package vfs

import (
	"sync"
	"sync/atomic"
)

// maxWeak bounds a [Weak]. One that is full starts again, because the next failure of a place adds it again.
const maxWeak = 1 << 12

// Weak is a set of places in which the disk has failed the read of a single block. A retry often succeeds, so a place
// is remembered until a read may repair it, and that read treats it as unreadable (rule Q16).
//
// The zero value is empty. It is safe for concurrent use.
type Weak[Place comparable] struct {
	any atomic.Bool

	mu     sync.Mutex
	places map[Place]bool
}

// Any reports whether the set has a place. It takes no lock, so the reads of a healthy disk ask it first.
func (w *Weak[Place]) Any() bool { return w.any.Load() }

// Has reports whether p is weak.
func (w *Weak[Place]) Has(p Place) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.places[p]
}

// Add remembers p.
func (w *Weak[Place]) Add(p Place) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.places == nil || len(w.places) >= maxWeak {
		w.places = make(map[Place]bool)
	}
	w.places[p] = true
	w.any.Store(true)
}

// Remove forgets p.
func (w *Weak[Place]) Remove(p Place) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.places, p)
	w.any.Store(len(w.places) > 0)
}
