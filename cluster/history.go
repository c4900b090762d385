package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage"
)

// seenNote is the name of what is kept in Config.StateDir, in seen.json.
const seenNote = "seen"

// seen is what a host remembers of its cluster, over restarts, to notice that the seat was
// restored from a backup. Backups are older than the moments that a crash may take away, so it
// is written beside what goes on, and nothing waits for it.
type seen struct {
	changed chan struct{} // has one when there is something to write

	mu   sync.Mutex // guards have
	have memories
}

type memories struct {
	Term uint64 `json:"term"` // the greatest
	// Records are those of the mirrors, as the last leader had them.
	Records map[string]sighting `json:"records,omitempty"`
	// Forces are the Config.ForceName that are over, since this host was last started without
	// Config.Force. Nil: that is not known, as an earlier version wrote this.
	Forces []string `json:"forces"`
}

// sighting is the epoch of a mirror's membership record in a term.
type sighting struct {
	Epoch uint64 `json:"epoch"`
	Term  uint64 `json:"term"`
}

func newSeen() *seen {
	return &seen{changed: make(chan struct{}, 1), have: memories{Records: make(map[string]sighting)}}
}

// load reads what book has. A host that has seen nothing may lead by any seat.
func (s *seen) load(ctx context.Context, book raidstorage.Notebook) error {
	note, err := book.ReadNote(ctx, seenNote)
	if err != nil || note == nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := json.Unmarshal(note, &s.have); err != nil {
		return fmt.Errorf("read saved cluster state: %w", err)
	}
	if s.have.Records == nil {
		s.have.Records = make(map[string]sighting)
	}
	return nil
}

// keep writes to book what changes until ctx ends, and once more then.
func (s *seen) keep(ctx context.Context, book raidstorage.Notebook, logger *slog.Logger) {
	for ended := false; !ended; {
		select {
		case <-s.changed:
		case <-ctx.Done():
			ended = true
			select {
			case <-s.changed:
			default:
				return
			}
		}
		s.mu.Lock()
		note, err := json.Marshal(s.have)
		s.mu.Unlock()
		if err == nil {
			err = book.WriteNote(context.WithoutCancel(ctx), seenNote, note)
		}
		if err != nil {
			logger.Warn("cannot save cluster state", "err", err,
				"hint", "without it, this host may not detect that the election service was restored from an old backup")
		}
	}
}

func (s *seen) newest() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.have.Term
}

func (s *seen) epoch(mirror string) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.have.Records[mirror].Epoch
}

// term notes that there is a term.
func (s *seen) term(n uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n > s.have.Term {
		s.have.Term = n
		s.tellLocked()
	}
}

// epochs notes the records that the leader of a term has. Those of a later term may be older ones,
// as an operator may have chosen that. In the same term they only rise: else it is the seat that is
// older, which tells who led when its backup was made.
func (s *seen) epochs(term uint64, now map[string]uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for mirror, epoch := range now {
		if have := s.have.Records[mirror]; term > have.Term || term == have.Term && epoch > have.Epoch {
			s.have.Records[mirror] = sighting{epoch, term}
			s.tellLocked()
		}
	}
}

// forces returns what is over of Config.Force, see memories.
func (s *seen) forces() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.have.Forces
}

// forcedBy notes that a force is over.
func (s *seen) forcedBy(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.have.Forces, name) {
		s.have.Forces = append(slices.Clip(s.have.Forces), name)
		s.tellLocked()
	}
}

// notForced notes that the host was started without Config.Force.
func (s *seen) notForced() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.have.Forces == nil || len(s.have.Forces) > 0 {
		s.have.Forces = []string{}
		s.tellLocked()
	}
}

func (s *seen) tellLocked() {
	select {
	case s.changed <- struct{}{}:
	default: // it will be written anyhow
	}
}

// OlderError reports that the election service holds older state than this host has seen, because it was
// restored from a backup or replaced. A leader that relied on it could treat stale backends as in sync.
type OlderError struct {
	Mirror     string // the mirror whose membership record is older; empty if the term is older
	Seen, Have uint64
}

func (e *OlderError) Error() string {
	what := "the last term is"
	if e.Mirror != "" {
		what = "the membership record of mirror " + e.Mirror + " has epoch"
	}
	return fmt.Sprintf("%s %d, but this host has seen %d: the election service may have been restored from an old backup", what, e.Have, e.Seen)
}
