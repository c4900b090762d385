package cluster

import (
	"context"
	"time"

	"github.com/zeoraid/raidstorage/internal/backoff"
)

// Warner is an optional interface for a [Seat] that can report problems before they cause a failure.
type Warner interface {
	// Warning describes a problem that needs an operator's attention, or returns "" if there is none. The
	// text must not change while the problem lasts.
	Warning(ctx context.Context) (string, error)
}

// warnEvery is the pause between two calls of [Warner.Warning].
const warnEvery = 2 * time.Second

// Warning returns the current warning of the election service, such as a lost quorum, or "" if there is none.
// Every host checks for itself, whatever its role.
func (r *Runner) Warning() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.warning
}

// heed polls the election service for warnings until ctx ends. A warning is raised only when two checks in a row
// find a fault, so that an election within etcd does not alert anyone.
func (r *Runner) heed(ctx context.Context) {
	seat, ok := r.cfg.Seat.(Warner)
	for suspect := false; ok && backoff.Sleep(ctx, warnEvery) == nil; {
		asking, cancel := context.WithTimeout(ctx, askTimeout)
		text, err := seat.Warning(asking)
		cancel()
		if err != nil {
			continue // Status.Err reports failing requests
		}
		confirmed := suspect
		if suspect = text != ""; suspect && !confirmed {
			continue
		}
		r.mu.Lock()
		changed := text != r.warning
		r.warning = text
		r.mu.Unlock()
		switch {
		case changed && text != "":
			r.cfg.Logger.Warn("election service needs attention", "reason", text)
		case changed:
			r.cfg.Logger.Info("election service is healthy again")
		}
	}
}
