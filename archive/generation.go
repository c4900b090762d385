package archive

// A restore or a conversion can change data under the same tids. Each generation of the source therefore gets a
// base, and a timeline too unless the earlier bases suit it (rule B20). Releases up to 0.7.0 knew no generations, so
// what they have archived is compared with the source in full, once (rule B23).

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/generations"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// generation identifies the runs in which equal tids mean equal data.
type generation struct {
	ID    string `json:"id,omitempty"` // as in generations.Generation
	Blobs string `json:"blobs,omitempty"`
	// Renewed is the number of the latest run that began because the source had changed without a new ID.
	Renewed uint64 `json:"renewed,omitempty"`
}

// errNewGeneration ends a run, but is no failure.
var errNewGeneration = errors.New("the database was restored or rewritten")

func newGeneration() error { return fmt.Errorf("%w: %w", errDiverged, errNewGeneration) }

// inherit completes g, which may be nil or lack an ID, from the generation before.
func (g *generation) inherit(last generation) generation {
	switch {
	case g == nil:
		return last
	case g.ID == "":
		return generation{last.ID, last.Blobs, g.Renewed}
	}
	return *g
}

// describes reports whether source, which may be nil, is still in generation g.
func (g generation) describes(source storage.Storage) bool {
	now := generations.Of(source)
	return now.ID == "" || now.ID == g.ID && now.Blobs == g.Blobs
}

// inheritGenerations determines the generation of each run.
func (c *catalog) inheritGenerations() {
	for _, r := range c.runs {
		if parent := c.byID[r.Parent]; parent != nil {
			c.generation = parent.generation
		}
		r.generation = r.Generation.inherit(c.generation)
		c.generation = r.generation
		for _, b := range r.bases {
			b.generation = r.generation
		}
	}
}

// chooseGeneration sets the generation of the session's run.
func (s *session) chooseGeneration(c *catalog) {
	now := generations.Of(s.source.Storage)
	g := &generation{now.ID, now.Blobs, c.generation.Renewed}
	s.state.update(func(st *state) {
		if st.mustRenew {
			g.Renewed = nextRunNumber(c.runs)
		}
	})
	s.run.Generation, s.run.generation = g, g.inherit(c.generation)
}

// suitsGeneration reports whether the bases of h can precede the log of the session's run. They can if the source has
// its own data, and nothing has come back that a pack had removed. New commits are then restorable at once, which
// matters most after the loss of a server.
func (s *session) suitsGeneration(ctx context.Context, h *history) (bool, error) {
	then, now := h.head.generation, s.run.generation
	if then == now || then.Blobs != now.Blobs || then.Renewed != now.Renewed || len(h.bases) == 0 {
		return then == now, nil
	}
	horizon, err := compare.PackHorizon(ctx, s.source.Storage)
	for i, b := range h.bases {
		// A second pack to the same time can remove more.
		mayBeRepacked := i > 0 && b.Horizon != 0 && b.Horizon == h.bases[i-1].Horizon && b.generation == h.bases[i-1].generation
		if b.Horizon.tid() > horizon || b.Horizon.tid() == horizon && mayBeRepacked {
			return false, err
		}
	}
	return err == nil, err
}

// awaitsBase reports whether h has bases, but only of earlier generations.
func (h *history) awaitsBase() bool {
	return len(h.bases) > 0 && !slices.ContainsFunc(h.bases, func(b *base) bool { return b.generation == h.head.generation })
}

// checkGeneration must follow the reading of any data, before that is stored in the run.
func (s *session) checkGeneration() error {
	if s.state.isCurrent(s.run.generation) {
		return nil
	}
	return newGeneration()
}

// isCurrent reports whether g is the generation of the source, as far as that is known.
func (st *state) isCurrent(g generation) bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.isCurrentLocked(g)
}

func (st *state) isCurrentLocked(g generation) bool { return !st.mustRenew && g.describes(st.source) }

// isEarlier reports whether h may have other data than own under the same tids. For a source without
// generations, an adoption is the only sign of that.
func (sv *survey) isEarlier(h, own *history) bool {
	return h.head.generation != own.head.generation || sv.isOfUnknownOrigin(h, own)
}

func (sv *survey) isOfUnknownOrigin(h, own *history) bool {
	isReported := own.head.Generation != nil && own.head.Generation.ID != ""
	return !isReported && h != own && !slices.Contains(sv.sinceAdoption(), h)
}

// mayHaveOtherBlobs reports whether the blobs of h may not be those of own.
func (sv *survey) mayHaveOtherBlobs(h, own *history) bool {
	then, now := h.head.generation, own.head.generation
	return then.Blobs != now.Blobs || then.Renewed != now.Renewed || sv.isOfUnknownOrigin(h, own)
}

// hasOwnSums reports whether the reader is the repair of a checked read, which needs no trust in what it gets.
func hasOwnSums(ctx context.Context) bool { return heal.ModeOf(ctx) == heal.Strict }

// errOutdated means that the source has other data than the archive, and that decay does not explain it.
var errOutdated = errors.New("archive is outdated")

func outdated(format string, args ...any) error {
	return newError(errors.Join(ErrDamaged, errOutdated), "", format, args...)
}

// renewIfOutdated turns errOutdated into a new generation. A second one within a day is left as damage, for which
// the number of bases is limited.
func (s *session) renewIfOutdated(err error) error {
	if !errors.Is(err, errOutdated) || !s.mayRenew() {
		return err
	}
	s.log.Warn("backup is outdated, and gets a new base", "err", err)
	s.renewed = time.Now()
	s.state.update(func(st *state) { st.mustRenew = true })
	return newGeneration()
}

func (s *session) mayRenew() bool { return time.Since(s.renewed) >= s.scaled(day) }

// compared returns the number of the run before which everything has been compared with the source in full.
func (c *catalog) compared() uint64 {
	number := c.generation.Renewed
	for _, r := range c.runs {
		for _, b := range r.bases {
			number = max(number, b.result.Compared)
		}
	}
	return number
}

// needsFullComparison reports whether a release without generations has written since the last one.
func (c *catalog) needsFullComparison() bool {
	compared := c.compared()
	for _, r := range c.runs {
		if r.Generation == nil && !r.Adopt && !r.unknown && runNumber(r.id) >= compared {
			return true
		}
	}
	return false
}
