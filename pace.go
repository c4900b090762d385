package raidstorage

import (
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/backoff"
)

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
