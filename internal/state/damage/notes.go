package damage

import (
	"encoding/json"
	"errors"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/replica/heal"
)

// The names of the notes in which the list is stored. Released versions read and write only the first.
const (
	TransactionsNote = "damage"
	PlacesNote       = "faults"
)

// maxStored bounds the stored entries of a group, because the note may be a value in etcd. The others are counted.
const maxStored = 100

// storedPlaces is the form of PlacesNote.
type storedPlaces struct {
	Groups []storedGroup `json:"groups,omitempty"`
}

type storedGroup struct {
	groupKey
	Entries []Entry `json:"entries,omitempty"`
	Rest    rest    `json:"rest"`
}

// Notes returns the stored form of the list, by the name of the note.
func (l *List) Notes() (map[string]json.RawMessage, error) {
	var stored storedPlaces
	l.mu.Lock()
	for key, g := range l.groups {
		if key.Kind != Transaction && !g.isEmpty() {
			stored.Groups = append(stored.Groups, storedGroup{key, slices.Collect(maps.Values(g.entries)), g.rest})
		}
	}
	l.mu.Unlock()
	for i := range stored.Groups {
		stored.Groups[i].truncate()
	}
	slices.SortFunc(stored.Groups, func(a, b storedGroup) int {
		return inOrder(Entry{Backend: a.Backend, Place: Place{Kind: a.Kind}}, Entry{Backend: b.Backend, Place: Place{Kind: b.Kind}})
	})
	transactions, err := json.Marshal(l.Transactions())
	places, placesErr := json.Marshal(stored)
	return map[string]json.RawMessage{TransactionsNote: transactions, PlacesNote: places}, errors.Join(err, placesErr)
}

func (g *storedGroup) truncate() {
	slices.SortFunc(g.Entries, inOrder)
	kept := min(len(g.Entries), maxStored)
	g.Entries, g.Rest.Count = g.Entries[:kept], g.Rest.Count+len(g.Entries)-kept
}

// LoadTransactions adds the contents of TransactionsNote.
func (l *List) LoadTransactions(note json.RawMessage) error {
	var stored Transactions
	if err := json.Unmarshal(note, &stored); err != nil {
		return err
	}
	l.edit(func() bool {
		for tid, backends := range stored.On {
			if len(backends) == 0 {
				backends = []string{""}
			}
			for _, backend := range backends {
				l.addLocked(Entry{Backend: backend, Place: Place{Kind: Transaction, TID: tid}})
			}
		}
		unnamed := l.groupLocked(groupKey{Kind: Transaction})
		unnamed.Overflow = unnamed.Overflow || stored.More
		return true
	})
	return nil
}

// LoadPlaces adds the contents of PlacesNote, except for the backends that the mirror no longer has.
func (l *List) LoadPlaces(note json.RawMessage, backends []string) error {
	var stored storedPlaces
	if err := json.Unmarshal(note, &stored); err != nil {
		return err
	}
	l.edit(func() bool {
		for _, s := range stored.Groups {
			if !slices.Contains(kinds(), s.Kind) || s.Backend != "" && !slices.Contains(backends, s.Backend) {
				continue
			}
			g := l.groupLocked(s.groupKey)
			g.rest = s.Rest
			for _, e := range s.Entries {
				if fresh, met := g.entries[e.Place]; !met || fresh.Fault.Outcome == heal.Reported { // see addLocked
					g.entries[e.Place] = e
				}
			}
			metDuringStart := len(g.entries) - len(s.Entries) // the stored count includes them
			g.Count = max(g.Count-metDuringStart, 0)
		}
		return true
	})
	return nil
}
