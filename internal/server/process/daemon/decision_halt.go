package daemon

// Only the server knows where the log of a lost mirror ended, and what it shared with the other mirrors. A
// restore needs that to spare those (rule O14). A host sends it with its survey. A standalone server notes it
// in the mirror's state directory, while the mirror has failed and when it stops.

import (
	"context"
	"reflect"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
)

// hasFailed reports whether m lacks the backends to commit.
func hasFailed(m *raidstorage.Mirror) bool { return showsFailure(running.Outline(m)) }

func showsFailure(st raidstorage.Status) bool {
	return st.Condition == raidstorage.Failed && st.Blocked == ""
}

// haltOf returns nil unless m is one of several mirrors, and has failed or has only faulty backends. A mirror
// that loses its backends in turn keeps the last one in sync, and fails only at its next commit.
func haltOf(m *raidstorage.Mirror) *points.Halt {
	isIntact := func(b raidstorage.BackendStatus) bool { return b.State == raidstorage.StateInSync && !b.MayBeLost() }
	if st := running.Outline(m); !showsFailure(st) && slices.ContainsFunc(st.Backends, isIntact) {
		return nil
	}
	return points.Of(m).Halt(true)
}

// rememberHalts is called at the end of a term. A leader steps down if a mirror has failed, and no host can then
// open that mirror to find out what it held.
func (h *host) rememberHalts(mirrors map[string]*raidstorage.Mirror) {
	halts := make(map[string]*points.Halt)
	for name, m := range mirrors {
		halts[name] = points.Of(m).Halt(hasFailed(m))
	}
	h.turns.halts.Store(&halts)
}

// noteMirrors begins to note the halts of the mirrors that have just been opened. It also notes all ids in each
// state directory, so that a restore recognizes this server as the owner of an archive, whichever is lost.
// If all state directories are lost, the restore takes this server for another, so the operator must stop it first.
func (s *standalone) noteMirrors(ctx context.Context) {
	ids := make(map[string]string)
	for name, m := range s.opened.Mirrors {
		ids[name] = m.Status().Membership.Mirror
	}
	for name, dir := range s.openStateDirs() {
		if s.halts[name] == nil { // also that of the only mirror, when a second one is added
			s.halts[name] = s.noteHalt(ctx, name, dir, s.opened.Mirrors[name])
		}
		if len(ids) < 2 {
			continue
		}
		set := func() error { return decision.Dir(dir).SetMirrorIDs(ids) }
		if err := diskguard.New(dir).Do(context.WithoutCancel(ctx), stateDirTimeout, set); err != nil {
			s.logger.Debug("cannot note the ids of the mirrors", "err", err) // such a restore then asks to stop the server
		}
	}
}

// noteClosed notes where the named mirrors have ended.
func (s *standalone) noteClosed(names []string) {
	for _, name := range names {
		if closed := s.halts[name]; closed != nil {
			closed()
			delete(s.halts, name)
		}
	}
}

// noteHalt voids the note of the last run, and keeps it current. Call closed after closing m. It is nil if m
// has always been the only mirror.
func (d *daemon) noteHalt(ctx context.Context, name, dir string, m *raidstorage.Mirror) (closed func()) {
	guard, tracker := diskguard.New(dir), points.Of(m)
	noted := new(points.Halt) // unequal to every note
	note := func(h *points.Halt) {
		if reflect.DeepEqual(h, noted) {
			return
		}
		set := func() error { return decision.Dir(dir).SetHalt(h) }
		if err := guard.Do(context.WithoutCancel(ctx), stateDirTimeout, set); err != nil {
			d.logger.Debug("cannot note the end of the log", "storage", name, "err", err) // the next poll tries again
			return
		}
		noted = h
	}
	note(nil)
	if tracker == nil {
		return nil
	}
	stop := background.Go(ctx, func(ctx context.Context) {
		for events := m.Watch(ctx); ctx.Err() == nil; {
			halt := haltOf(m)
			note(halt)
			interval := decisionInterval
			if halt == nil && noted == nil {
				interval = limits.CheckTurn // the loss of a backend is an event, but a contradiction is not
			}
			select {
			case _, isOpen := <-events:
				if !isOpen {
					events = nil
				}
			case <-time.After(backoff.UntilTick(interval)):
			case <-ctx.Done():
			}
		}
	})
	return func() {
		stop()
		note(tracker.Halt(false))
	}
}
