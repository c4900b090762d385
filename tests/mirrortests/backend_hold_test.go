package mirrortests

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// The rows follow the list in backend_hold.go.
func TestWhatLiftsAHold(t *testing.T) {
	t.Parallel()
	mounted := placement.State{Origins: []mounts.Origin{{Dir: "/disk", Point: "/disk", Inner: "/"}}}
	unmounted := placement.State{Origins: []mounts.Origin{{Dir: "/disk", Inner: "/disk"}}}
	restored := placement.State{Origins: mounted.Origins, Restore: placement.Restore{ID: "1"}}
	type site struct {
		*world
		m     *raidstorage.Mirror
		found atomic.Pointer[placement.State] // the surroundings of b2
	}
	recoverIt := func(s *site) error { return s.m.Recover(s.T.Context(), "b2") }
	promote := func(s *site) error { return s.m.Promote(s.T.Context(), "b2") }
	mount := func(s *site) error { s.found.Store(&mounted); return nil }
	retry := func(s *site) error { s.m.Retry("b2"); return nil }
	disableAndRecover := func(s *site) error {
		return errors.Join(s.m.Disable(s.T.Context(), "b2", "maintenance"), recoverIt(s))
	}
	removeAndAdd := func(s *site) error {
		return errors.Join(s.m.Remove(s.T.Context(), "b2"), s.m.Add(s.T.Context(), s.Config.Backends[1]))
	}
	loseAnother := func(s *site) error {
		s.SetDown(true, "b3")
		s.Backend("b3").CutOff()
		s.MustCommit(s.m, 1, "without b3")
		return nil
	}
	for name, c := range map[string]struct {
		found    placement.State
		role     raidstorage.Role
		complete bool // b2 has missed no commit
		force    []string
		then     func(*site) error
		lifted   bool
	}{
		"byRecover":                    {found: restored, then: recoverIt, lifted: true},
		"byRecover, disabled":          {found: unmounted, then: disableAndRecover, lifted: true},
		"byRecover, asynchronous":      {found: restored, role: raidstorage.RoleAsync, then: recoverIt, lifted: true},
		"byPromoteOfSpare":             {found: restored, role: raidstorage.RoleSpare, then: promote, lifted: true},
		"inSyncWithoutCopying, moved":  {found: unmounted, complete: true, lifted: true},
		"inSyncWithoutCopying, forced": {found: restored, force: []string{"b2"}, lifted: true},
		"hasServedRestore":             {found: restored, complete: true, force: []string{"b1"}, lifted: true},
		"the cause is gone":            {found: unmounted, then: mount, lifted: true},
		"it is removed":                {found: unmounted, then: removeAndAdd, lifted: true},

		"not a restart":                      {found: unmounted},
		"not a retry":                        {found: restored, then: retry},
		"not a start from another restore":   {found: restored, force: []string{"b1"}},
		"not the removal of a restored file": {found: restored, then: removeAndAdd},
		"not Promote of a full backend":      {found: restored, then: promote},
		"not Promote of an asynchronous one": {found: restored, role: raidstorage.RoleAsync, then: promote},
		"not Recover of a spare":             {found: restored, role: raidstorage.RoleSpare, then: recoverIt},
		"not a swap with a spare":            {found: restored, role: raidstorage.RoleSpare, then: loseAnother},
	} {
		t.Run(name, func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				s := &site{world: w}
				s.found.Store(&mounted)
				w.Config.AutoRecover, w.Config.SpareAfter = raidstorage.AutoRecoverOn, time.Second
				w.Config.WriteQuorum, w.Config.StartQuorum = 1, 1
				w.Config.Backends[1].Role = c.role
				w.Config.Backends[1].Open = func(ctx context.Context) (raidstorage.Storage, error) {
					found, r := *s.found.Load(), openargs.Of(ctx).Placement
					openargs.Of(ctx).Report(found)
					if held := found.Hold(r.Accepted); held != nil && r.Resync && !r.Override { // as a file does
						return nil, held
					}
					return w.Opener(1)(ctx)
				}
				s.m = w.Start()
				w.MustCommit(s.m, 1, "on all")
				s.m.Close()
				if !c.complete {
					w.SetDown(true, "b2")
					s.m = w.Start()
					w.MustCommit(s.m, 2, "without b2")
					s.m.Close()
					w.SetDown(false, "b2")
				}

				s.found.Store(&c.found)
				w.Config.Force = c.force
				s.m = w.Start()
				if c.then != nil {
					if err := c.then(s); err != nil && (c.lifted || !errtype.Is[*placement.HeldError](err)) {
						t.Fatal(err)
					}
				}
				w.MustCommit(s.m, 3, "afterwards")
				<-time.After(time.Minute)
				filled := len(w.Log("b2")) == len(w.Log("b1"))
				accepted := s.found.Load().Hold(s.m.Status().Membership.Placements["b2"]) == nil
				if filled != c.lifted || accepted != c.lifted {
					t.Errorf("filled: %v, accepted: %v, want %v; backends: %+v", filled, accepted, c.lifted, s.m.Status().Backends)
				}
			})
		})
	}
}

// The operator has decided about the outer backend, and knows nothing of an unmounted disk inside it.
func TestRecoverLiftsNoHoldInsideANestedMirror(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		inner := newWorld(t, 1)
		inner.Config.Backends[0].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			if openargs.Of(ctx).Placement.Override {
				t.Error("the inner backend may be created although it is held")
			}
			return inner.Opener(0)(ctx)
		}
		w.Config.Backends[1].Open = func(ctx context.Context) (raidstorage.Storage, error) { return raidstorage.Open(ctx, inner.Config) }
		m := w.Start()
		if err := errors.Join(m.Disable(t.Context(), "b2", "maintenance"), m.Recover(t.Context(), "b2")); err != nil {
			t.Fatal(err)
		}
	})
}

func TestReplacementByTheSameFileLiftsNoHold(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 3)
		d.cfg.AutoRecover, d.cfg.RetryMax, d.cfg.Backends[1].Identity = raidstorage.AutoRecoverOn, time.Minute, "one name"
		d.m = mirrorfixture.Open(t, d.cfg)
		renamed := d.cfg.Backends[1]
		renamed.Identity = "another name"
		renamed.Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := d.cfg.Backends[1].Open(ctx)
			if err == nil && !openargs.Of(ctx).Placement.Override {
				return nil, errors.Join(&placement.HeldError{Reason: "nothing is mounted"}, s.Close())
			}
			return s, err
		}
		if err := d.m.Replace(t.Context(), "b2", renamed); err != nil {
			t.Fatal(err)
		}
		<-time.After(10 * time.Second)
		if b := d.m.Status().Backends[1]; !b.Held {
			t.Errorf("the backend is not held: %+v", b)
		}
	})
}
