package raidstorage

import (
	"fmt"
	"time"
)

// PackPhase is a phase of a mirror's pack.
type PackPhase string

// The phases of a pack, in order.
const (
	PackWaiting   PackPhase = "wait"    // waiting for a resync, another pack or the backup
	PackFinding   PackPhase = "find"    // determining the garbage
	PackPreparing PackPhase = "prepare" // preparing the backends; nothing has changed yet
	PackPacking   PackPhase = "pack"    // packing the backends
	PackComparing PackPhase = "compare" // comparing the contents of the backends
)

// PackProgress describes the progress of a mirror's pack.
type PackProgress struct {
	Phase   PackPhase `json:"phase"`
	Started time.Time `json:"started"`
	Reason  string    `json:"reason,omitempty"` // what the pack is waiting for
	Through TID       `json:"through"`          // the pack time
	Cut     TID       `json:"cut"`              // the last transaction when the garbage was determined; 0 until then
	Garbage int64     `json:"garbage"`          // number of objects to remove, or -1 if only the backends know it
	Packed  []string  `json:"packed"`           // the backends that have completed the pack
	Failed  []string  `json:"failed"`           // the backends whose pack failed
	// Compared counts the objects that were compared.
	Compared int64 `json:"compared"`
	// Limited reports that Through is earlier than requested, because of [Config.PackLimit].
	Limited bool `json:"limited,omitempty"`
	// Kept counts the objects that stay only because another storage of the server refers to them, by
	// the name of that storage.
	Kept map[string]int64 `json:"kept,omitempty"`
	// Unreadable names a storage of the server whose references cannot be read. No garbage is removed then.
	Unreadable string `json:"unreadable,omitempty"`
	// Advice says why more garbage may stay than other storages use, and gives the remedy.
	Advice string `json:"advice,omitempty"`
	// Done estimates the fraction of the work that is done, and Left the time left. Each is 0 if unknown.
	// They are set in [Status], but not in events.
	Done float64       `json:"done,omitempty"`
	Left time.Duration `json:"left_ns,omitempty"`
}

// String describes the progress in one line.
func (p *PackProgress) String() string {
	s := fmt.Sprintf("pack to %v: %s", p.Through, p.Phase)
	if p.Reason != "" {
		s += " for " + p.Reason
	}
	if p.Cut != 0 && p.Garbage >= 0 {
		s += fmt.Sprintf(", %d objects to remove", p.Garbage)
	}
	if len(p.Packed) > 0 {
		s += fmt.Sprintf(", packed %v", p.Packed)
	}
	if len(p.Failed) > 0 {
		s += fmt.Sprintf(", failed %v", p.Failed)
	}
	if p.Compared > 0 {
		s += fmt.Sprintf(", %d objects compared", p.Compared)
	}
	return s
}

// progress updates the pack's status and emits an event. Unless always is set, events are
// rate-limited.
func (p *packRun) progress(always bool, update func(*PackProgress)) {
	now := p.m.now()
	p.m.exclusion.progress(func(pp *PackProgress) (emit bool) {
		update(pp)
		if emit = always || now.Sub(p.lastEvent) >= progressInterval; emit {
			p.lastEvent = now
		}
		return emit
	})
}
