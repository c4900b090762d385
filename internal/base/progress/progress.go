// Package progress estimates how much of a long job is done, and how long the rest will take.
package progress

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"
)

// An extrapolation from less than this would be a guess.
const (
	minFraction = 0.001
	minElapsed  = time.Second
)

// Left extrapolates the time left of work whose fraction done has taken elapsed. It returns 0 if
// that is unknown.
func Left(elapsed time.Duration, done float64) time.Duration {
	if !(minFraction <= done && done < 1) || elapsed < minElapsed {
		return 0
	}
	return time.Duration(float64(elapsed) * (1 - done) / done)
}

// Meter follows a job that consists of consecutive steps. The zero value is a job that has not
// begun. It is safe for concurrent use.
type Meter struct {
	mu          sync.Mutex
	first, step *Step
}

// Step is a part of a job that proceeds at a roughly constant rate. A nil Step ignores reports.
type Step struct {
	from, to float64
	began    time.Time
	done     atomic.Uint64 // the bits of the step's own fraction
}

// Begin starts the step that is expected to take the job from one fraction to another. A resumed
// job may begin above 0. Going back to the first step restarts the measurement.
func (m *Meter) Begin(from, to float64) *Step {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.step = &Step{from: from, to: to, began: time.Now()}
	if m.first == nil || from <= m.first.from {
		m.first = m.step
	}
	return m.step
}

// Reset makes the progress unknown until the next step begins.
func (m *Meter) Reset() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.first, m.step = nil, nil
}

// Estimate returns the fraction of the job that is done and the time left. Each is 0 if unknown.
//
// The steps' shares are only expectations, so the current step is extrapolated from its own rate,
// and the later ones from the whole job's. A step that reports nothing, such as that of a remote
// backend, is assumed to keep the pace of the earlier ones.
func (m *Meter) Estimate() (done float64, left time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	s, first := m.step, m.first
	if s == nil {
		return 0, 0
	}
	share := func(fraction float64) float64 { return (fraction - first.from) / (1 - first.from) }
	own, inStep, before := math.Float64frombits(s.done.Load()), time.Since(s.began), s.began.Sub(first.began)
	done = s.from + own*(s.to-s.from)
	switch rest := Left(inStep, own); {
	case rest > 0:
		return done, rest + Left(before+inStep+rest, share(s.to))
	case own == 0:
		return done, max(0, Left(before, share(s.from))-inStep)
	}
	return done, Left(before+inStep, share(done))
}

// Report records that done of total units of the step's work are complete.
func (s *Step) Report(done, total int64) {
	if s != nil && total > 0 {
		s.done.Store(math.Float64bits(min(1, max(0, float64(done)/float64(total)))))
	}
}

type stepKey struct{}

// WithStep lets a backend that is called with the result report to s, through any wrappers.
func WithStep(ctx context.Context, s *Step) context.Context {
	return context.WithValue(ctx, stepKey{}, s)
}

// StepOf returns the step that ctx carries, or nil.
func StepOf(ctx context.Context) *Step {
	s, _ := ctx.Value(stepKey{}).(*Step)
	return s
}
