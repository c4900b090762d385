//go:build long

package mirrortests

import (
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

func TestBackupRestoredWithoutForceRaisesAWarning(t *testing.T) {
	t.Parallel()
	for name, restore := range map[string]func(w *world, m *raidstorage.Mirror, put func()) *raidstorage.Mirror{
		"while the mirror is stopped": func(w *world, m *raidstorage.Mirror, put func()) *raidstorage.Mirror {
			m.Close()
			put()
			return w.Start()
		},
		"and another backend is forced": func(w *world, m *raidstorage.Mirror, put func()) *raidstorage.Mirror {
			m.Close()
			put()
			w.Config.Force = []string{"b2"}
			defer func() { w.Config.Force = nil }()
			return w.Start()
		},
		"while it runs": func(w *world, m *raidstorage.Mirror, put func()) *raidstorage.Mirror {
			put()
			w.Backend("b1").CutOff()
			return m
		},
		"on a backend that had left before the stop": func(w *world, m *raidstorage.Mirror, put func()) *raidstorage.Mirror {
			w.SetDown(true, "b1")
			w.Backend("b1").CutOff()
			w.MustCommit(m, 2, "missed")
			m.Close()
			put()
			w.SetDown(false, "b1")
			return w.Start()
		},
	} {
		t.Run(name, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.Config.AutoRecover = raidstorage.AutoRecoverOn
				m := w.Start()
				inBackup := w.MustCommit(m, 1, "in the backup")
				backup := w.snapshot(0)
				w.MustCommit(m, 1, "current")
				m = restore(w, m, func() { w.Disks[0] = backup })
				idle(time.Hour)
				w.WantEqual("b1", "b2")
				mirrorfixture.WantData(t, m, 1, "current")
				m.Close()
				m = w.Start() // the warning outlives the server
				got := m.Status().Warnings
				if len(got) != 1 || got[0].Kind != "backend-overwritten" || got[0].Backend != "b1" || !strings.Contains(got[0].Hint, "zeoraid rewind -to "+inBackup.String()) {
					t.Fatalf("the warnings are %+v", got)
				}
				if err := m.Recover(t.Context(), "b1"); err != nil || len(m.Status().Warnings) > 0 {
					t.Errorf("after Recover: %v, warnings %v", err, m.Status().Warnings)
				}
			})
		})
	}
}
