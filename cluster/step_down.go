package cluster

import (
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/backoff"
)

const (
	// A leader steps down when a host of a better tier has been available for stepDownAfter. The
	// delay doubles with each step-down, up to stepDownMax, so that a fault that follows the leader
	// does not make the leadership flap. It is reset after stepDownMemory without one.
	stepDownAfter  = 5 * time.Second
	stepDownMax    = 10 * time.Minute
	stepDownMemory = time.Hour
	// stepDownTimeout bounds the server's shutdown after a step-down, as its disk may hang. The
	// leader lock is then released anyway, which is safe because the next term fences this one.
	stepDownTimeout = 30 * time.Second
)

// stepDowns is a host's history of step-downs. Only the lease goroutine of the current term uses it.
type stepDowns struct {
	count int
	last  time.Time
}

func (s *stepDowns) delay() time.Duration {
	if time.Since(s.last) > stepDownMemory {
		s.count = 0
	}
	return backoff.Delay(stepDownAfter, stepDownMax, s.count+1)
}

// stepDown hands over if this host is faulty or a fallback, and a better host is available.
// renewed reports whether the lease was just renewed; otherwise no other host could take over.
func (t *Tenure) stepDown(renewed bool) {
	me := t.r.cfg.Host()
	me.Fallback = me.Fallback && !t.chosen
	hosts := successors(me, t.r.Status().Hosts)
	i := slices.IndexFunc(hosts, func(h Host) bool { return h.tier() < me.tier() && len(h.Reaches) >= len(me.Reaches) })
	if i < 0 || !renewed || !t.isServing() || t.ctx.Err() != nil {
		t.outranked = time.Time{}
		return
	}
	if t.outranked.IsZero() {
		t.outranked = time.Now()
	}
	history := &t.r.stepDowns
	if time.Since(t.outranked) < history.delay() {
		return
	}
	history.count++
	history.last, t.steppedDown = time.Now(), time.Now()
	reason := me.Fault
	if reason == "" {
		reason = "this host has no synchronous backend"
	}
	t.r.cfg.Logger.Warn("handing over to a better host", "next", hosts[i].Name, "reason", reason)
	t.end(&handOverError{hosts[i].Name})
}

func (t *Tenure) isServing() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.service != nil
}
