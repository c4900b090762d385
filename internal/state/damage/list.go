// Package damage holds the one list of a mirror's known damage, by backend and place (rule Q15).
//
// Transaction checksums, checked reads and the comparison of backends each detect damage in their own way, and add it
// here. The warning, the findings of a verification and the routing of loads read it. An entry leaves the list when its
// place is repaired, is reread intact, or is not met again by a verification that covers it.
package damage

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// Kind is a kind of place. Its values are stored.
type Kind string

// The kinds of places.
const (
	Record      Kind = "record"      // it differs between backends
	Contents    Kind = "contents"    // of a blob; they differ between backends, or from a backup
	Transaction Kind = "transaction" // it fails its checksum, or has the damage mark (rule V16)
	Block       Kind = "block"       // of a log; it fails its sum, or cannot be read
	Blob        Kind = "blob"        // likewise
	File        Kind = "file"        // an auxiliary one; likewise
)

// kinds returns all kinds, in the order of their precedence in the warning.
func kinds() []Kind { return []Kind{Record, Contents, Transaction, Block, Blob, File} }

const (
	// MaxTransactions bounds the listed transactions of a backend. It is small, because loads consult them.
	MaxTransactions = 100
	// MaxPlaces bounds the listed places of each other kind.
	MaxPlaces = 10_000
)

func (k Kind) limit() int {
	if k == Transaction {
		return MaxTransactions
	}
	return MaxPlaces
}

// Place identifies damage within a backend. It has only the fields that its kind needs.
type Place struct {
	Kind   Kind        `json:"kind"`
	TID    storage.TID `json:"tid,omitempty"`
	OID    storage.OID `json:"oid,omitempty"`
	Offset int64       `json:"offset,omitempty"`
	Path   string      `json:"path,omitempty"`
}

// PlaceOf returns the place of a fault.
func PlaceOf(f heal.Fault) Place {
	switch {
	case f.Auxiliary:
		return Place{Kind: File, Path: f.Path}
	case f.Blob:
		return Place{Kind: Blob, TID: f.TID, OID: f.OID}
	}
	return Place{Kind: Block, Offset: f.Offset}
}

// Epoch orders the verifications and the entries without a clock.
type Epoch uint64

// Entry is the damage at one place.
type Entry struct {
	// Backend is empty for the state directory, and for a transaction that only an unavailable backend may have damaged.
	Backend string `json:"backend"`
	Place
	Fault   heal.Fault `json:"fault,omitzero"`    // of a Block, Blob or File
	Finding string     `json:"finding,omitempty"` // of a Record or Contents
	Archive bool       `json:"archive,omitempty"` // the Contents differ from a backup
	InLog   bool       `json:"in_log,omitempty"`  // a comparison of the transaction alone shows the difference
	Met     Epoch      `json:"-"`                 // when the damage was last seen, or 0 if that was before the start
}

func inOrder(a, b Entry) int {
	return cmp.Or(cmp.Compare(slices.Index(kinds(), a.Kind), slices.Index(kinds(), b.Kind)),
		cmp.Compare(a.TID, b.TID), cmp.Compare(a.OID, b.OID), cmp.Compare(a.Offset, b.Offset), cmp.Compare(a.Path, b.Path), cmp.Compare(a.Backend, b.Backend))
}

type groupKey struct {
	Backend string `json:"backend"`
	Kind    Kind   `json:"kind"`
}

// group holds the places of one kind on one backend.
type group struct {
	entries map[Place]Entry
	rest
}

// rest describes the places of a group that are not listed.
type rest struct {
	Count    int   `json:"count,omitempty"`    // of those that were not stored, and have not been met since
	Overflow bool  `json:"overflow,omitempty"` // there are more, which were not counted
	Met      Epoch `json:"-"`
}

// List is safe for concurrent use. Its methods do not block.
type List struct {
	changed func()

	mu     sync.Mutex // no other lock is acquired while it is held
	epoch  Epoch
	groups map[groupKey]*group

	transactions atomic.Pointer[Transactions] // so that loads need no lock
}

// NewList returns an empty list. It calls changed, without its lock, after each change.
func NewList(changed func()) *List {
	l := &List{changed: changed, groups: make(map[groupKey]*group)}
	l.transactions.Store(new(Transactions))
	return l
}

// edit calls change with the lock held, and reports whether that has changed anything.
func (l *List) edit(change func() bool) bool {
	l.mu.Lock()
	changed := change()
	if changed {
		l.publishLocked()
	}
	l.mu.Unlock()
	if changed {
		l.changed()
	}
	return changed
}

func (l *List) groupLocked(key groupKey) *group {
	if l.groups[key] == nil {
		l.groups[key] = &group{entries: make(map[Place]Entry)}
	}
	return l.groups[key]
}

// Begin starts the next epoch. Damage that is met from now on has at least that epoch.
func (l *List) Begin() Epoch {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.epoch++
	return l.epoch
}

// Addition is the result of [List.Add].
type Addition int

// The results of Add.
const (
	Known    Addition = iota // the place was listed already
	Added                    // it is listed now
	Unlisted                 // the list is full
)

// Add records that e has just been met.
func (l *List) Add(e Entry) (result Addition) {
	l.edit(func() (changed bool) {
		result, changed = l.addLocked(e)
		return changed
	})
	return result
}

// AddAll adds entries in one change, so that no read is routed by a part of them.
func (l *List) AddAll(entries []Entry) {
	l.edit(func() (anyChanged bool) {
		for _, e := range entries {
			_, changed := l.addLocked(e)
			anyChanged = anyChanged || changed
		}
		return anyChanged
	})
}

func (l *List) addLocked(e Entry) (_ Addition, changed bool) {
	g := l.groupLocked(groupKey{e.Backend, e.Kind})
	old, known := g.entries[e.Place]
	if known && e.Fault.Outcome == heal.Reported && old.Fault.Outcome != heal.Unreadable { // an attempted repair has found out more
		e.Fault = old.Fault
	}
	e.Met, old.Met = l.epoch, l.epoch
	switch {
	case known:
		g.entries[e.Place] = e
		return Known, e != old
	case len(g.entries) < e.Kind.limit():
		g.entries[e.Place], g.Count = e, max(g.Count-1, 0)
		return Added, true
	}
	changed = !g.Overflow
	g.Overflow, g.Met = true, l.epoch
	return Unlisted, changed
}

// Get returns the entry for a place.
func (l *List) Get(backend string, p Place) (e Entry, listed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if g := l.groups[groupKey{backend, p.Kind}]; g != nil {
		e, listed = g.entries[p]
	}
	return e, listed
}

// Entries returns the listed places of the given kinds, in the order of the log.
func (l *List) Entries(of ...Kind) (entries []Entry) {
	l.mu.Lock()
	for key, g := range l.groups {
		if slices.Contains(of, key.Kind) {
			entries = slices.AppendSeq(entries, maps.Values(g.entries))
		}
	}
	l.mu.Unlock()
	slices.SortFunc(entries, inOrder)
	return entries
}

// Has reports whether a backend has known damage of the given kinds.
func (l *List) Has(backend string, of ...Kind) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(of, func(kind Kind) bool {
		g := l.groups[groupKey{backend, kind}]
		return g != nil && !g.isEmpty()
	})
}

func (g *group) isEmpty() bool { return len(g.entries) == 0 && g.Count == 0 && !g.Overflow }

// Remove forgets a place, and reports whether it was listed.
func (l *List) Remove(backend string, p Place) bool {
	return l.edit(func() (listed bool) {
		if g := l.groups[groupKey{backend, p.Kind}]; g != nil {
			_, listed = g.entries[p]
			delete(g.entries, p)
		}
		return listed
	})
}

// Always is later than any epoch.
const Always = ^Epoch(0)

// Sweep forgets the places of the given kinds on a backend that were last met before an epoch, and reports whether there were any.
func (l *List) Sweep(backend string, before Epoch, of ...Kind) bool {
	return l.edit(func() bool {
		return l.sweepLocked(before, func(key groupKey) bool { return key.Backend == backend && slices.Contains(of, key.Kind) })
	})
}

// SweepAll is Sweep for every backend.
func (l *List) SweepAll(before Epoch, of ...Kind) {
	l.edit(func() bool {
		return l.sweepLocked(before, func(key groupKey) bool { return slices.Contains(of, key.Kind) })
	})
}

// DropDifferences forgets the kinds Record and Contents. Unlike the other changes, it leaves the consequences to the
// caller, which may therefore hold any lock.
func (l *List) DropDifferences() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sweepLocked(Always, func(key groupKey) bool { return key.Kind == Record || key.Kind == Contents })
}

func (l *List) sweepLocked(before Epoch, covers func(groupKey) bool) (changed bool) {
	for key, g := range l.groups {
		if !covers(key) {
			continue
		}
		listed, unlisted := len(g.entries), g.rest
		maps.DeleteFunc(g.entries, func(_ Place, e Entry) bool { return e.Met < before })
		if g.Met < before {
			g.rest = rest{}
		}
		changed = changed || len(g.entries) != listed || g.rest != unlisted
	}
	return changed
}
