//go:build long

package mirrortests

import (
	"testing"
)

func TestRecoveryDoesNotRestartIterationForEachChunk(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		for range 256 * 2 * fewIterations {
			w.MustCommit(m, 1, "x")
		}
		w.replace(m, "b3")
		began := w.countIterations("b1", "b2")
		if err := m.Recover(t.Context(), "b3"); err != nil {
			t.Fatal(err)
		}
		w.WantEqual("b1", "b2", "b3")
		if n := began(); n > fewIterations {
			t.Errorf("logs were begun %d times", n)
		}
	})
}
