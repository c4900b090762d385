//go:build long

package mirrortests

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestFlappingBackendDoesNotStarvePacks(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		tids := w.tree(m)
		for range 2 { // a completed pack restores the allowance
			packed := w.slowPack(m, storagetest.CallStagePack, raidstorage.PackOptions{Through: tids[2], GC: true})
			for i, want := range []bool{true, true, false} {
				synctest.Wait() // a restarted pack would report b3 as failed if it left during the comparison
				w.mustDisable(m, "b3")
				<-time.After(time.Minute) // simulated
				if got := w.recoversAtOnce(m); got != want {
					t.Errorf("recovery %d interrupted the pack: %v, want %v", i, got, want)
				}
			}
			if err := <-packed; err != nil {
				t.Fatal(err)
			}
		}
	})
}
