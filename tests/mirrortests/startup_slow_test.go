package mirrortests

import (
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestBackendThatTimesOutAtStartupSuggestsNoForcedStart(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "on both")
		w.SetDown(true, "b2")
		w.Backend("b2").CutOff()
		w.MustCommit(m, 1, "only on b1")
		m.Close()
		w.SetDown(false, "b2")
		w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
			if name == "b1" {
				f.Inject(storagetest.Fault{Call: storagetest.CallIterate, Delay: time.Hour})
			}
		})
		_, err := raidstorage.Open(t.Context(), w.Config)
		if hint := mirrorfixture.WantErr[*raidstorage.StartError](t, "start", err).Hint; strings.Contains(hint, "-force") || !strings.Contains(hint, "b1") {
			t.Errorf("got the hint %q", hint)
		}
	})
}
