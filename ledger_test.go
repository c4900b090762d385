package raidstorage

import (
	"context"
	"errors"
	"testing"

	"github.com/zeoraid/raidstorage/internal/mirror/roster"
)

type readOnlyRegister struct{ Register }

func (readOnlyRegister) CompareAndSet(context.Context, Membership) error {
	return errors.New("read-only")
}

// A damaged backend that left without its flag would rejoin after a comparison of the last transaction alone.
func TestBackendStaysInSyncUnlessItsRemovalIsSafeAndStored(t *testing.T) {
	t.Parallel()
	for name, drop := range map[string]func(context.Context, idleStart) error{
		"no backend would remain": func(ctx context.Context, s idleStart) error { return s.m.ledger.drop(ctx, s.m.backends, "test") },
		"its damage cannot be recorded": func(ctx context.Context, s idleStart) error {
			s.m.ledger.register = readOnlyRegister{s.m.ledger.register}
			return s.m.ledger.dropDamaged(ctx, s.m.backends[1:], func(string) string { return "test" })
		},
	} {
		withIdleStart(t, func(t *testing.T, s idleStart) {
			if err := s.m.pipeline.lock(t.Context()); err != nil {
				t.Fatal(err)
			}
			defer s.m.pipeline.unlock()
			if err := drop(t.Context(), s); err == nil || !s.b.s.serves() {
				t.Errorf("%s: the removal returns %v, and b serves: %v", name, err, s.b.s.serves())
			}
		})
	}
}

// Reads, undos and verifications must then not take the answer of one backend for that of all.
func TestBackendsMayDifferDuringAPackAndAfterAMissedOne(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		record    membership
		mayDiffer bool
	}{
		"packed alike":                  {membership{Backends: roster.Roster{{InSync: true}}}, false},
		"a pack runs":                   {membership{Lock: &RecordLock{}}, true},
		"an in-sync backend missed one": {membership{Backends: roster.Roster{{InSync: true, Unpacked: true}}}, true},
		"an absent backend missed one":  {membership{Backends: roster.Roster{{Unpacked: true}}}, false},
	} {
		if got := c.record.mayBePackedDifferently(); got != c.mayDiffer {
			t.Errorf("%s: the backends may differ: %v", name, got)
		}
	}
}
