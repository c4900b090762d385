package raidstorage

import (
	"context"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/backoff"
)

// pacer spreads work over the time that a rate wants. It belongs to one goroutine.
type pacer struct {
	rate  int64 // bytes per second, 0 for no bound
	due   time.Time
	began bool
}

func newPacer(rate int64) *pacer { return &pacer{rate: rate} }

// paceStep is the shortest wait: timers are not exact enough for less.
const paceStep = 10 * time.Millisecond

// wait counts bytes and waits until what was counted before them is due. Time in which
// less was done than the rate allows is not made up for.
func (p *pacer) wait(ctx context.Context, bytes int64) error {
	if p.rate <= 0 {
		return nil
	}
	now := time.Now()
	if !p.began || p.due.Before(now) {
		p.began, p.due = true, now
	}
	early := p.due.Sub(now)
	p.due = p.due.Add(time.Duration(float64(bytes) / float64(p.rate) * float64(time.Second)))
	if early < paceStep {
		return nil
	}
	return backoff.Sleep(ctx, early)
}

// newBackoff returns the configured backoff between attempts.
func (m *Mirror) newBackoff() backoff.Backoff {
	return backoff.Backoff{Min: m.cfg.RetryMin, Max: m.cfg.RetryMax}
}

// routines counts goroutines. Unlike a WaitGroup it may be asked to start one while,
// or after, somebody waits for all.
type routines struct {
	mu      sync.Mutex // guards the fields below
	running int
	idle    chan struct{} // made by wait: closed when none runs, and none will
}

func (r *routines) start(f func()) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.idle != nil {
		return false
	}
	r.running++
	go func() {
		defer r.end()
		f()
	}()
	return true
}

func (r *routines) end() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.running--; r.running == 0 && r.idle != nil {
		close(r.idle)
	}
}

// wait tells whether all have ended within the timeout. None is started any more.
func (r *routines) wait(timeout time.Duration) bool {
	r.mu.Lock()
	if r.idle == nil {
		r.idle = make(chan struct{})
		if r.running == 0 {
			close(r.idle)
		}
	}
	idle := r.idle
	r.mu.Unlock()
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case <-idle:
		return true
	case <-timer.C:
		return false
	}
}
