package daemon

// Only the server knows where the log of a lost mirror ended, and what it shared with the other mirrors. A
// restore needs that to spare those (rule O14). A host sends it with its survey. A standalone server notes it
// in the mirror's state directory, while the mirror has failed and when it stops.

import (
	"context"
	"reflect"
	"slices"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/decision"
	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/mirror/points"
)

// hasFailed reports whether m lacks the backends to commit.
func hasFailed(m *raidstorage.Mirror) bool {
	st := m.Status()
	return st.Condition == raidstorage.Failed && st.Blocked == ""
}

// haltOf returns nil unless m is one of several mirrors, and has failed or has only faulty backends. A mirror
// that loses its backends in turn keeps the last one in sync, and fails only at its next commit.
func haltOf(m *raidstorage.Mirror) *points.Halt {
	isIntact := func(b raidstorage.BackendStatus) bool { return b.State == raidstorage.StateInSync && !b.MayBeLost() }
	if !hasFailed(m) && slices.ContainsFunc(m.Status().Backends, isIntact) {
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

// noteIDs lets a restore recognize this server as the owner of an archive, even if that mirror's state directory
// is lost.
func (d *daemon) noteIDs(ctx context.Context, mirrors map[string]*raidstorage.Mirror) {
	if len(mirrors) < 2 {
		return
	}
	dir, ids := d.decisions.dir, make(map[string]string)
	for name, m := range mirrors {
		ids[name] = m.Status().Membership.Mirror
	}
	set := func() (any, error) { return nil, dir.SetMirrorIDs(ids) }
	if _, err := diskguard.Call(context.WithoutCancel(ctx), diskguard.New(string(dir)), stateDirTimeout, set, nil); err != nil {
		d.logger.Debug("cannot note the ids of the mirrors", "err", err) // such a restore then asks to stop the server
	}
}

// noteHalts voids the notes of the last run, and keeps them current. Call stopped after closing the mirrors.
func (d *daemon) noteHalts(ctx context.Context, mirrors map[string]*raidstorage.Mirror) (stopped func()) {
	var stops []func()
	for name, dir := range stateDirs(d.Config) {
		m, guard := mirrors[name], diskguard.New(dir)
		tracker := points.Of(m)
		noted := new(points.Halt) // unequal to every note
		note := func(h *points.Halt) {
			if reflect.DeepEqual(h, noted) {
				return
			}
			set := func() (any, error) { return nil, decision.Dir(dir).SetHalt(h) }
			if _, err := diskguard.Call(context.WithoutCancel(ctx), guard, stateDirTimeout, set, nil); err != nil {
				d.logger.Debug("cannot note the end of the log", "storage", name, "err", err) // the next poll tries again
				return
			}
			noted = h
		}
		if note(nil); tracker != nil {
			stop := background.Go(ctx, func(ctx context.Context) { poll(ctx, decisionInterval, func() { note(haltOf(m)) }) })
			stops = append(stops, stop, func() { note(tracker.Halt(false)) })
		}
	}
	return func() {
		for _, stop := range stops {
			stop()
		}
	}
}
