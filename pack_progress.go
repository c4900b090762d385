package raidstorage

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/mirror/maintenance"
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

// maintenanceLock excludes packs, changes, recoveries and verifications from each other (rule V6).
type maintenanceLock = maintenance.Lock[*packStatus]

func newMaintenanceLock(m *Mirror) *maintenanceLock {
	return maintenance.New[*packStatus](m.now, m.ctx.Done(), m.wakeAll)
}

// packProgress returns the progress of the running or waiting pack, or nil.
func (m *Mirror) packProgress() *PackProgress {
	status, ok := m.exclusion.Pack()
	if !ok {
		return nil
	}
	p := *status.current.Load()
	p.Done, p.Left = status.meter.Estimate()
	return &p
}

// packStatus publishes the progress of one run of a pack. It is safe for concurrent use.
type packStatus struct {
	m       *Mirror
	meter   progress.Pack
	current atomic.Pointer[PackProgress] // replaced, never modified

	mu        sync.Mutex // orders the updates and their events; taken before Mirror.mu
	lastEvent time.Time
}

func newPackStatus(m *Mirror, through TID, limited bool) *packStatus {
	s := &packStatus{m: m}
	s.current.Store(&PackProgress{Phase: PackWaiting, Started: m.now(), Through: through, Garbage: -1, Limited: limited})
	return s
}

func (s *packStatus) String() string { return s.current.Load().String() }

func (s *packStatus) Started() time.Time { return s.current.Load().Started }

// Waits implements [maintenance.Pack]. It needs no lock, because the pack has not begun.
func (s *packStatus) Waits(holder string) {
	p := *s.current.Load()
	if p.Reason = ""; holder != "" {
		p.Reason = "a " + holder
	}
	if s.current.Store(&p); holder != "" {
		s.m.emit(Event{Kind: EventPack, Pack: &p})
	}
}

// announce updates the progress and emits an event.
func (s *packStatus) announce(update func(*PackProgress)) { s.update(0, update) }

// note updates the progress, and emits an event unless there has been one recently.
func (s *packStatus) note(update func(*PackProgress)) { s.update(progressInterval, update) }

func (s *packStatus) update(minInterval time.Duration, update func(*PackProgress)) {
	now := s.m.now()
	s.mu.Lock()
	defer s.mu.Unlock()
	p := *s.current.Load()
	update(&p)
	s.current.Store(&p)
	if minInterval == 0 || now.Sub(s.lastEvent) >= minInterval {
		s.lastEvent = now
		s.m.emit(Event{Kind: EventPack, Pack: &p})
	}
}
