//go:build long

package mirrortests

import (
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
)

// Copied data is durable before the record lists the backend as in sync, and a recovery flushes no
// more often than that requires (rule V4).
func TestV4CopiedDataIsDurableBeforeTheBackendIsInSync(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		target := w.deferring(1)
		m := w.Start()
		for n := range raidstorage.OID(1500) { // several chunks
			w.MustCommit(m, n, "data")
		}
		if err := m.Disable(t.Context(), "b2", "new disk"); err != nil {
			t.Fatal(err)
		}
		w.Disks[1] = memstorage.New("b2")
		named := false
		w.Register.On(func(next raidstorage.Membership) mirrorfixture.RegisterFault {
			if slices.Contains(next.InSync, "b2") {
				named = true
				if n := target.volatile.Load(); n > 0 {
					t.Errorf("the record names b2, and %d transactions are not durable there", n)
				}
			}
			return mirrorfixture.RegisterWorks
		})
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		if n := target.flushes.Load(); !named || n > 3 {
			t.Errorf("the record named b2: %v; it was flushed %d times", named, n)
		}
		w.WantEqual("b1", "b2")
	})
}
