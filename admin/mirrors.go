package admin

// A restore closes and replaces single mirrors, and a reload adds or removes some, while the others keep their
// operations and histories.

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/server/process/adminctl"
	"github.com/zeoraid/raidstorage/internal/server/process/autopack"
	"github.com/zeoraid/raidstorage/monitor"
	"github.com/zeoraid/raidstorage/storage"
)

// mirrorEntry is a mirror with all that belongs to it. It is the zero value for an unknown name.
type mirrorEntry struct {
	mirror    *raidstorage.Mirror
	monitor   *monitor.Monitor    // may be nil
	scheduler *autopack.Scheduler // may be nil
	history   *history
	paths     *pathFinder

	whyClosed func() string // nil while the mirror is open
	closedAt  time.Time
}

func newMirrorEntry(m *raidstorage.Mirror, disks *monitor.Monitor, scheduler *autopack.Scheduler) mirrorEntry {
	return mirrorEntry{
		mirror:    m,
		monitor:   disks,
		scheduler: scheduler,
		history:   new(history),
		paths:     &pathFinder{known: make(map[storage.OID]knownPath)},
	}
}

func (e mirrorEntry) isClosed() bool { return e.whyClosed != nil }

// status is the source of the status, the probes and the metrics. A closed mirror and its backends count as failed.
func (e mirrorEntry) status() raidstorage.Status {
	st := e.mirror.Status()
	if !e.isClosed() {
		return st
	}
	closed := raidstorage.Status{
		Name:        st.Name,
		Condition:   raidstorage.Failed,
		Reason:      e.whyClosed(),
		LastTID:     st.LastTID,
		WriteQuorum: st.WriteQuorum,
		Membership:  st.Membership,
	}
	for _, b := range st.Backends {
		closed.Backends = append(closed.Backends, raidstorage.BackendStatus{
			Name: b.Name, Place: b.Place, Role: b.Role, Configured: b.Configured, Counters: b.Counters,
			State: raidstorage.StateFailed, Reason: "the mirror is closed", Since: e.closedAt, LagTransactions: -1, LagBytes: -1,
		})
	}
	return closed
}

// entries returns a snapshot of the mirrors, by name. The caller must not modify it.
func (s *Server) entries() map[string]mirrorEntry { return *s.mirrors.Load() }

func (s *Server) entry(name string) mirrorEntry { return s.entries()[name] }

// mirrorNames returns the sorted names of the mirrors.
func (s *Server) mirrorNames() []string { return slices.Sorted(maps.Keys(s.entries())) }

func (s *Server) setEntry(name string, e mirrorEntry) {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := maps.Clone(s.entries())
	all[name] = e
	s.mirrors.Store(&all)
	if s.recording && !s.closing {
		s.startHistory(name, e)
	}
}

// privateAPI is the result of opening.Private[*Server].
type privateAPI struct{}

type privateLink = opening.Link[privateAPI]

// Control returns the server process's control of s.
func (privateAPI) Control(s *Server) adminctl.Control { return control{s} }

// control implements [adminctl.Control].
type control struct{ *Server }

func (s control) SetClosed(ctx context.Context, name string, why func() string) error {
	e := s.entry(name)
	e.monitor = nil
	e.scheduler = nil
	e.whyClosed = why
	e.closedAt = s.cfg.Clock()
	s.setEntry(name, e)
	return s.cancelJobs(ctx, name)
}

func (s control) Remove(ctx context.Context, name string) error {
	_ = s.cancelJobs(ctx, name) // they record their results in the entry
	s.mu.Lock()
	all := maps.Clone(s.entries())
	delete(all, name)
	s.mirrors.Store(&all)
	s.mu.Unlock()
	return s.cancelJobs(ctx, name)
}

func (s control) SetStateDirs(dirs map[string]string) { s.growth.set(dirs) }

// cancelJobs cancels the operations of a mirror, and waits for them until ctx is done.
func (s *Server) cancelJobs(ctx context.Context, name string) error {
	own := slices.DeleteFunc(s.allJobs(), func(j *job) bool { return j.key.mirror != name || j.request.AllMirrors })
	for _, j := range own {
		j.cancel()
	}
	return awaitJobs(ctx, own)
}

func (s control) SetOpen(name string, m *raidstorage.Mirror, disks *monitor.Monitor, scheduler *autopack.Scheduler) {
	s.scans.update(name, func(u *usageScan) { u.Last = nil })
	s.setEntry(name, newMirrorEntry(m, disks, scheduler))
}

// awaitJobs waits for canceled jobs until ctx is done.
func awaitJobs(ctx context.Context, jobs []*job) error {
	for _, j := range jobs {
		select {
		case <-j.done:
		case <-ctx.Done():
			return fmt.Errorf("admin: %s of mirror %s is still running: %w", j.key.op, j.key.mirror, ctx.Err())
		}
	}
	return nil
}
