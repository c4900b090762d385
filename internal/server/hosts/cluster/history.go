package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage"
)

// historyNote names the note in Config.StateDir, which is stored as seen.json.
const historyNote = "seen"

// hostHistory is what a host remembers across restarts to detect an election service that was
// restored from a backup (rule H12). It is saved asynchronously, because a backup is older than the
// few moments that a crash can lose.
type hostHistory struct {
	dirty chan struct{} // holds a value when state needs saving

	mu    sync.Mutex // guards state
	state savedHistory
}

type savedHistory struct {
	Term uint64 `json:"term"` // the highest term seen
	// Records holds the version of each mirror's membership record under the last leader.
	Records map[string]recordVersion `json:"records,omitempty"`
	// Forces lists the values of Config.ForceName used since the host was last started without
	// Config.Force. It is nil if that is unknown, because an earlier version wrote the file.
	Forces []string `json:"forces"`
	// Agreed is the configuration of the leader of AgreedTerm.
	Agreed     *Agreed `json:"agreed,omitempty"`
	AgreedTerm uint64  `json:"agreed_term,omitempty"`
	// Baseline is the value of Runner.Baseline.
	Baseline map[string]string `json:"baseline,omitempty"`
}

// recordVersion is the epoch of a mirror's membership record in a term.
type recordVersion struct {
	Epoch uint64 `json:"epoch"`
	Term  uint64 `json:"term"`
}

func newHistory() *hostHistory {
	return &hostHistory{dirty: make(chan struct{}, 1), state: savedHistory{Records: make(map[string]recordVersion)}}
}

// load reads the saved history. A host that has none trusts any election service.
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

// saveLoop saves each change until ctx is done, and then any change that is still pending.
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

func (s *hostHistory) version(mirror string) recordVersion {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state.Records[mirror]
}

// mirrors returns the sorted names of the mirrors that have had a record.
func (s *hostHistory) mirrors() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.state.Records)), func(name string) bool { return s.state.Records[name].Epoch == 0 })
}

// observeTerm records that term n has begun.
func (s *hostHistory) observeTerm(n uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n > s.state.Term {
		s.state.Term = n
		s.markDirtyLocked()
	}
}

// observeEpochs records the epochs that the leader of term has. A later term may have lower epochs,
// if an operator forced it. Within a term they only rise, so lower ones come from a restored
// election service, which still lists the leader from the time of its backup.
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

// resetEpoch records that the mirror's record was retired in term.
func (s *hostHistory) resetEpoch(mirror string, term uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.state.Records[mirror] = recordVersion{Term: term}
	s.markDirtyLocked()
}

// observeAgreed records the configuration of the leader of term, and reports whether it replaces
// another one. Versions are ordered as observeEpochs orders epochs.
func (s *hostHistory) observeAgreed(term uint64, a *Agreed) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	have := s.state.Agreed
	if term < s.state.AgreedTerm || term == s.state.AgreedTerm && a.version() <= have.version() || a == nil && have == nil {
		return false
	}
	s.state.Agreed, s.state.AgreedTerm = a, term
	s.markDirtyLocked()
	return !reflect.DeepEqual(a, have)
}

func (s *hostHistory) setBaseline(settings map[string]string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !maps.Equal(s.state.Baseline, settings) {
		s.state.Baseline = settings
		s.markDirtyLocked()
	}
}

// snapshot returns the state. Its Records must not be used.
func (s *hostHistory) snapshot() savedHistory {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state
}

// usedForces returns savedHistory.Forces.
func (s *hostHistory) usedForces() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state.Forces
}

// addUsedForce records that the named request has ended.
func (s *hostHistory) addUsedForce(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.state.Forces, name) {
		s.state.Forces = append(slices.Clip(s.state.Forces), name)
		s.markDirtyLocked()
	}
}

// clearUsedForces records that the host was started without Config.Force.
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
	default: // a save is pending already
	}
}

// OlderError reports that the election service holds older state than this host has seen, because
// it was restored from a backup or replaced. A leader that relied on it could treat stale backends
// as in sync.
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
