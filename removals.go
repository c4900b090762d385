package raidstorage

import (
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/mirror/health"
)

// The mirror remembers its recent restores and packs, so that its server can refuse new references to the
// objects that they have removed (rule C10, zeoserver/references.go).
// That costs additional loads in each examined commit, and 8 bytes for each object that a pack removes.

const (
	// restoreMemory is how long after a restore or another forced start a request may have begun before it.
	restoreMemory = 24 * time.Hour
	// packMemory is the same for a pack. It is shorter, because the garbage occupies memory, and because
	// commits are otherwise always checked on a mirror that is packed daily.
	packMemory = time.Hour
)

// removals holds the recent restores and packs.
type removals struct {
	mu     sync.Mutex        // guards the fields below
	recent []*health.Removal // replaced, never modified
	until  []time.Time       // when each of them is forgotten
}

func (r *removals) add(removal *health.Removal, until time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.recent, r.until = append(slices.Clip(r.recent), removal), append(r.until, until)
}

var _ health.Remover = healthMonitor{}

func (h healthMonitor) Removals() []*health.Removal {
	r := &h.m.removals
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := len(r.recent) - 1; i >= 0; i-- {
		if h.m.now().After(r.until[i]) {
			r.recent, r.until = slices.Concat(r.recent[:i], r.recent[i+1:]), slices.Delete(r.until, i, i+1)
		}
	}
	return r.recent
}

// rememberRestore adds the last forced start, which may be this one. No oid has been allocated yet.
func (st *startup) rememberRestore() {
	m := st.m
	if given := m.ledger.current().GivenUp; given != nil {
		m.removals.add(&health.Removal{Through: given.Through, MaxOID: m.oids.Floor()}, given.Through.Time().Add(restoreMemory))
	}
}

// remainderOf returns what the record keeps of [Membership.GivenUp] once the chosen log has grown: an
// empty range at the time of the forced start, until that is no longer recent.
func (st *startup) remainderOf(given *Tail) *Tail {
	if st.m.now().Sub(given.Through.Time()) > restoreMemory {
		return nil
	}
	return &Tail{After: given.Through, Through: given.Through}
}

// hasGivenUp reports whether GivenUp is set, and more than such a remainder.
func (m *Membership) hasGivenUp() bool {
	return m.GivenUp != nil && m.GivenUp.After != m.GivenUp.Through
}

// rememberGarbage adds the pack at its cut. The caller holds the commit slot.
func (p *packRun) rememberGarbage() {
	garbage := p.garbage
	if len(garbage) == 0 {
		return
	}
	if p.opts.Decided { // the slice is the caller's
		garbage = slices.Clone(garbage)
	}
	healthMonitor{p.m}.Removals() // forgets earlier packs, even if no server asks
	p.m.removals.add(&health.Removal{Through: p.cut, Garbage: garbage}, p.m.now().Add(packMemory))
}
