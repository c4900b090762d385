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

// historyNote is the name of what is kept in Config.StateDir, in seen.json.
const historyNote = "seen"

// hostHistory is what a host remembers of its cluster, over restarts, to notice that the seat was
// restored from a backup. Backups are older than the moments that a crash may take away, so it
// is written beside what goes on, and nothing waits for it.
type hostHistory struct {
	dirty chan struct{} // has one when there is something to write

	mu    sync.Mutex // guards have
	state savedHistory
}

type savedHistory struct {
	Term uint64 `json:"term"` // the greatest
	// Records are those of the mirrors, as the last leader had them.
	Records map[string]recordVersion `json:"records,omitempty"`
	// Forces are the Config.ForceName that are over, since this host was last started without
	// Config.Force. Nil: that is not known, as an earlier version wrote this.
	Forces []string `json:"forces"`
}

// recordVersion is the epoch of a mirror's membership record in a term.
type recordVersion struct {
	Epoch uint64 `json:"epoch"`
	Term  uint64 `json:"term"`
}

func newHistory() *hostHistory {
	return &hostHistory{dirty: make(chan struct{}, 1), state: savedHistory{Records: make(map[string]recordVersion)}}
}

// load reads what book has. A host that has seen nothing may lead by any seat.
func (s *hostHistory) load(ctx context.Context, book raidstorage.Notebook) error {
	note, err := book.ReadNote(ctx, historyNote)
	if err != nil || note == nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := json.Unmarshal(note, &s.state); err != nil {
		return fmt.Errorf("read saved cluster state: %w", err)
	}
	if s.state.Records == nil {
		s.state.Records = make(map[string]recordVersion)
	}
	return nil
}

// saveLoop writes to book what changes until ctx ends, and once more then.
func (s *hostHistory) saveLoop(ctx context.Context, book raidstorage.Notebook, logger *slog.Logger) {
	for ended := false; !ended; {
		select {
		case <-s.dirty:
		case <-ctx.Done():
			ended = true
			select {
			case <-s.dirty:
			default:
				return
			}
		}
		s.mu.Lock()
		note, err := json.Marshal(s.state)
		s.mu.Unlock()
		if err == nil {
			err = book.WriteNote(context.WithoutCancel(ctx), historyNote, note)
		}
		if err != nil {
			logger.Warn("cannot save cluster state", "err", err,
				"hint", "without it, this host may not detect that the election service was restored from an old backup")
		}
	}
}

func (s *hostHistory) lastTerm() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state.Term
}

func (s *hostHistory) epoch(mirror string) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state.Records[mirror].Epoch
}

// observeTerm notes that there is a term.
func (s *hostHistory) observeTerm(n uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n > s.state.Term {
		s.state.Term = n
		s.markDirtyLocked()
	}
}

// observeEpochs notes the records that the leader of a term has. Those of a later term may be older ones,
// as an operator may have chosen that. In the same term they only rise: else it is the seat that is
// older, which tells who led when its backup was made.
func (s *hostHistory) observeEpochs(term uint64, now map[string]uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for mirror, epoch := range now {
		if have := s.state.Records[mirror]; term > have.Term || term == have.Term && epoch > have.Epoch {
			s.state.Records[mirror] = recordVersion{epoch, term}
			s.markDirtyLocked()
		}
	}
}

// usedForces returns what is over of Config.Force, see memories.
func (s *hostHistory) usedForces() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state.Forces
}

// addUsedForce notes that a force is over.
func (s *hostHistory) addUsedForce(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.state.Forces, name) {
		s.state.Forces = append(slices.Clip(s.state.Forces), name)
		s.markDirtyLocked()
	}
}

// clearUsedForces notes that the host was started without Config.Force.
func (s *hostHistory) clearUsedForces() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.state.Forces == nil || len(s.state.Forces) > 0 {
		s.state.Forces = []string{}
		s.markDirtyLocked()
	}
}

func (s *hostHistory) markDirtyLocked() {
	select {
	case s.dirty <- struct{}{}:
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
