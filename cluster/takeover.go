package cluster

// A host that takes over may hang before it serves anybody: a call to a disk that does not answer
// returns when the disk does, in a week perhaps, and nobody can end it. Then the seat is left to
// others, although Config.Lead has not returned. That costs nothing: who leads next does not count
// on it that the term before has ended (H2, H3). Until Lead has returned this host tries no second
// time, so that a disk has one thread of it, and not one more with each attempt.
//
// Others may need longer than a file whose index is lost, or than two long logs that are compared
// at a first start. So a take-over may last for as long as there are signs of its progress.

import (
	"context"
	"time"

	"github.com/zeoraid/raidstorage"
)

const (
	// defaultTakeoverTimeout is Config.Patience where that is 0.
	defaultTakeoverTimeout = time.Minute
	// stalledDelay is what a host waits whose last take-over has stalled, while another one is there: the
	// next would, too, most likely. The other one may just have been started.
	stalledDelay = 10 * time.Second
)

// hungFault is Host.Fault of a host that cannot lead because Config.Lead has not returned.
const hungFault = "its previous attempt to lead still hangs"

// StalledError reports that a takeover is making no progress.
type StalledError struct{ Reason string }

func (e *StalledError) Error() string { return "takeover stalled: " + e.Reason }

// leadContext is the context of Config.Lead, which hears signs of progress.
func (t *Tenure) leadContext() context.Context {
	return raidstorage.ForOpening(t.ctx, raidstorage.MustExist(t.ctx), func() { t.progress.Store(int64(time.Since(t.since))) })
}

// checkStalled tells whether the take-over makes no progress; nil: it does, or is over.
func (t *Tenure) checkStalled() *StalledError {
	t.mu.Lock()
	defer t.mu.Unlock()
	patience := t.r.cfg.Patience
	switch {
	case !t.steppedDown.IsZero() && time.Since(t.steppedDown) >= stepDownTimeout:
		return &StalledError{"the server did not stop within " + stepDownTimeout.String()}
	case t.service != nil:
		return nil
	case t.stalled == nil && time.Since(t.since)-time.Duration(t.progress.Load()) >= patience:
		t.stalled = &StalledError{"no progress for " + patience.String()}
	}
	return t.stalled
}

// abandon gives the seat up though Lead has not returned, unless clients are served by now.
func (t *Tenure) abandon(why *StalledError) {
	t.mu.Lock()
	serves := t.service != nil && t.steppedDown.IsZero()
	if !serves {
		t.kill(why)
	}
	t.mu.Unlock()
	if serves {
		return
	}
	t.lease.expire()
	t.resign(nil, why)
	t.r.hung.Store(true)
	t.r.stalled.Store(true)
	t.r.recordTermEnd(t, nil, why)
}
