package daemon

// A mirror of a standalone server is closed while it is restored, and stays closed if that fails. It then counts
// as failed in the status, the probes, the metrics and the events.

import (
	"context"
	"sync"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/monitor"
)

// closure says why a mirror is closed. It is the zero value for an open one.
type closure struct {
	restoring bool
	failure   string // of the last restore
}

// closures holds the closure of each mirror. The zero value is ready to use.
type closures struct{ byMirror sync.Map }

func (c *closures) set(mirror string, v closure) { c.byMirror.Store(mirror, v) }

func (c *closures) of(mirror string) closure {
	stored, _ := c.byMirror.Load(mirror)
	v, _ := stored.(closure)
	return v
}

// markClosed reports that a mirror is being restored. Its admin operations may take until ctx is done to end.
func (s *standalone) markClosed(ctx context.Context, name string) error {
	s.closures.set(name, closure{restoring: true, failure: s.closures.of(name).failure})
	if s.api == nil {
		return nil
	}
	why := func() string { return s.whyClosed(name) }
	return s.ignoreTimeout(lateOperations, controlOf(s.api).SetClosed(ctx, name, why))
}

func (s *standalone) markOpen(name string) {
	if s.api != nil {
		controlOf(s.api).SetOpen(name, s.opened.Mirrors[name], s.opened.Monitors[name], s.opened.Schedulers[name])
	}
	s.closures.set(name, closure{})
}

func (s *standalone) whyClosed(name string) string {
	if c := s.closures.of(name); c.failure != "" && !c.restoring {
		return "closed after a failed restore: " + c.failure
	}
	text := "closed for a restore"
	for _, e := range s.startup.Estimates() {
		text += "; " + present.Task(e.Title, e.Done, e.Left)
	}
	return text
}

// reportClosure tells the on-event program when a restore has left the named mirror closed, and when a later one
// has opened it. A closed mirror has no monitor that could. It returns when ctx is done.
func (s *standalone) reportClosure(ctx context.Context, name string) {
	monitor.WatchHost(ctx, name, s.logger.With("storage", name), func() monitor.HostState {
		state := monitor.HostState{Program: mirrorNamed(s.current.Load(), name).OnEvent, Condition: raidstorage.Failed.String()}
		if s.closures.of(name).failure != "" {
			state.Failure = s.whyClosed(name)
		} else if m, ok := s.opened.CurrentStorages()[name].(*raidstorage.Mirror); ok {
			state.Condition = running.Outline(m).Condition.String()
		}
		return state
	})
}
