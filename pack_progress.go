package raidstorage

import (
	"fmt"
	"time"
)

// PackPhase is a phase of a mirror's pack.
type PackPhase string

// The phases of a pack, in order.
const (
	PackWaiting   PackPhase = "wait"    // waiting for a resync or another pack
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

// progress updates what Status shows and tells watchers, not more often than they
// need it.
func (p *packing) progress(always bool, update func(*PackProgress)) {
	now := p.m.now()
	p.m.exclusion.progress(func(pp *PackProgress) (tell bool) {
		update(pp)
		if tell = always || now.Sub(p.told) >= progressEvery; tell {
			p.told = now
		}
		return tell
	})
}
