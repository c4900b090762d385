package cluster

// A takeover can hang before any client is served, in a call to an unresponsive disk that cannot be
// cancelled. The host then releases the leader lock although Config.Lead has not returned. This is
// safe, because the next leader does not rely on the previous term having ended (rules H2 and H3).
// The host makes no further attempt until Lead has returned, so that blocked threads do not pile
// up.
//
// Rebuilding a lost index or comparing two long logs is slow, and may be slower on other hosts. A
// takeover may therefore last for as long as it makes progress.

import (
	"context"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// defaultTakeoverTimeout is the default of Config.Patience.
	defaultTakeoverTimeout = time.Minute
	// stalledDelay is the election delay of a host whose last takeover stalled, as the next one
	// probably would too. It gives another host, which may just have started, time to win.
	stalledDelay = 10 * time.Second
)

// hungFault is Host.Fault of a host that cannot lead because Config.Lead has not returned.
const hungFault = "its previous attempt to lead still hangs"

// StalledError reports that a takeover is making no progress.
type StalledError struct{ Reason string }

func (e *StalledError) Error() string { return "takeover stalled: " + e.Reason }

// leadContext returns the context of Config.Lead, which records progress.
func (t *Tenure) leadContext() context.Context {
	return opening.ForMirror(t.ctx, storage.MustExist(t.ctx), func() { t.progress.Store(int64(time.Since(t.since))) })
}

// checkStalled returns an error if the takeover, or the shutdown after a step-down, has stalled.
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

// abandon releases the leader lock although Lead has not returned, unless the takeover has
// completed meanwhile.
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
