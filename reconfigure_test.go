package raidstorage

import (
	"context"
	"errors"
	"testing"
)

// A change is refused if a discarded storage has the last copy of a blob (rule V21).
func TestReplacedStorageCountsAsDiscardedUnlessItsIdentityReturns(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		old, fresh  string
		isDiscarded bool
	}{{"disk", "disk", false}, {"disk", "another", true}, {"", "", true}} {
		with := func(identity string) []*backend { return []*backend{{cfg: Backend{Name: "a", Identity: identity}}} }
		plan := changePlan{gone: with(c.old), fresh: with(c.fresh)}
		if got := plan.discarded() != nil; got != c.isDiscarded {
			t.Errorf("%q is replaced by %q, and counts as discarded: %v", c.old, c.fresh, got)
		}
	}
}

// The switch closes the old storage, and enables the backend (rule V10).
func TestReplacementDoesNotTakeOverAfterALateFailureOrDisabling(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(context.Context, idleStart) error{
		"it has failed":           func(_ context.Context, s idleStart) error { s.a.s.dead.Store(true); return nil },
		"the backend is disabled": func(ctx context.Context, s idleStart) error { return s.m.Disable(ctx, "b", "test") },
	} {
		withIdleStart(t, func(t *testing.T, s idleStart) {
			if err := errors.Join(change(t.Context(), s), s.m.pipeline.lock(t.Context())); err != nil {
				t.Fatal(err)
			}
			defer s.m.pipeline.unlock()
			next := successor{old: s.b.s.b, fresh: newBackend(s.m, Backend{Name: "b", Identity: "new"}, errNotOpened), done: make(chan struct{})}
			if err := next.takePlace(t.Context(), arrival{target: s.a.s}); err == nil || s.b.entry().Identity == "new" {
				t.Errorf("%s: the switch returns %v, and the record has %q", name, err, s.b.entry().Identity)
			}
		})
	}
}
