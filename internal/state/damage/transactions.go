package damage

import (
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/storage"
)

// Transactions is a snapshot of the damaged transactions. It is also the stored form that released versions read.
type Transactions struct {
	// On names the backends that have the damage, or none if only an unavailable backend may have it.
	On   map[storage.TID][]string `json:"transactions,omitempty"`
	More bool                     `json:"more,omitempty"` // the list has overflowed since the last clean verification

	available bool // More is set, or a backend is named
}

// Transactions returns the current snapshot, which must not be modified. It takes no lock.
func (l *List) Transactions() *Transactions { return l.transactions.Load() }

// Any reports whether an available backend is known to have a damaged transaction.
func (t *Transactions) Any() bool { return t.available }

// Has reports whether transaction tid is known to be damaged on a backend.
func (t *Transactions) Has(backend string, tid storage.TID) bool {
	return t.available && slices.Contains(t.On[tid], backend)
}

// TIDs returns the listed transactions in order.
func (t *Transactions) TIDs() []storage.TID { return slices.Sorted(maps.Keys(t.On)) }

func (l *List) publishLocked() {
	t := &Transactions{On: make(map[storage.TID][]string)}
	for key, g := range l.groups {
		if key.Kind != Transaction {
			continue
		}
		t.More = t.More || g.Overflow
		for p := range g.entries {
			on := t.On[p.TID]
			if key.Backend != "" {
				on, t.available = append(on, key.Backend), true
				slices.Sort(on)
			}
			t.On[p.TID] = on
		}
	}
	t.available = t.available || t.More
	l.transactions.Store(t)
}

// AddTransaction records that transaction tid is damaged on a backend.
func (l *List) AddTransaction(backend string, tid storage.TID) Addition {
	return l.Add(Entry{Backend: backend, Place: Place{Kind: Transaction, TID: tid}})
}

// Reread records on which backends a listed transaction is still damaged. Unless all were read, it stays listed.
func (l *List) Reread(tid storage.TID, damaged []string, complete bool) {
	place := Place{Kind: Transaction, TID: tid}
	l.edit(func() bool {
		before, listed := l.Transactions().On[tid]
		if !listed {
			return false
		}
		if len(damaged) == 0 && !complete {
			damaged = []string{""}
		}
		for _, g := range l.groups {
			delete(g.entries, place)
		}
		for _, backend := range damaged {
			l.addLocked(Entry{Backend: backend, Place: place})
		}
		l.publishLocked()
		after, listed := l.Transactions().On[tid]
		return !listed || !slices.Equal(before, after)
	})
}

// ClearOverflow records that no damaged transaction is unlisted.
func (l *List) ClearOverflow() {
	l.edit(func() bool {
		for key, g := range l.groups {
			if key.Kind == Transaction {
				g.rest = rest{}
			}
		}
		return l.Transactions().More
	})
}
