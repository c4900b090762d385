package allocate_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// A client that stays up while another server is replaced by the mirror still uses the oids
// that it has prefetched.
func TestOIDsFromThePreviousServerAreNotHandedOutAgain(t *testing.T) {
	mirrorfixture.Scenario(t, 2, func(t *testing.T, w *mirrorfixture.World) {
		for _, when := range []string{"at the first start", "after a backend was served alone"} {
			previous := w.Disks[0].Another("runzeo")
			prefetched, err := previous.NewOIDs(t.Context(), 20_000)
			if err != nil {
				t.Fatal(err)
			}
			w.MustCommit(previous, prefetched[0], when)
			w.Disks[0] = w.Snapshot(0) // like a file, it remembers only the stored oids
			m := w.Start()
			oids, err := m.NewOIDs(t.Context(), 1)
			if err != nil {
				t.Fatal(err)
			}
			if last := prefetched[len(prefetched)-1]; oids[0] <= last {
				t.Errorf("%s the mirror hands out %v, and clients hold oids up to %v", when, oids[0], last)
			}
			w.MustCommit(m, oids[0], "through the mirror")
			m.Close()
		}
	})
}
