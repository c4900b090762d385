package zeoserver

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
)

// Other readers wait until that reader is done or memory is available.
func TestOnlyOneReaderAtATimeExceedsTheMemoryBudget(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := &memoryBudget{limit: 10}
		var a, b, c, d memoryShare
		grown := make(map[*memoryShare]bool)
		grow := func(s *memoryShare, size int64) {
			if err := m.grow(t.Context(), s, size); err != nil {
				t.Error(err)
			}
			grown[s] = true
		}
		is := func(s *memoryShare, name string, want bool) {
			t.Helper()
			synctest.Wait()
			if grown[s] != want {
				t.Errorf("%s has its memory: %v", name, grown[s])
			}
		}
		grow(&a, 8)
		grow(&b, 8) // exceeds the budget
		go grow(&c, 8)
		is(&c, "c", false)
		go grow(&d, 1)
		is(&d, "d", false)
		grow(&b, 100) // may keep growing
		if m.tryCharge(1) || !m.exhausted() {
			t.Error("there is memory left")
		}
		gone, cancel := context.WithCancelCause(t.Context())
		cancel(errSlow)
		if err := m.grow(gone, new(memoryShare), 8); !errors.Is(err, errSlow) {
			t.Errorf("grow with a canceled context returned %v, want the cause of the cancellation", err)
		}
		m.shrink(&b, 0)
		is(&c, "c", true) // now c exceeds the budget
		is(&d, "d", false)
		m.shrink(&a, 0)
		is(&d, "d", true)
		m.shrink(&c, 0)
		m.shrink(&d, 0)
		if n := m.used.Load(); n != 0 {
			t.Errorf("%d bytes are left over", n)
		}
	})
}
