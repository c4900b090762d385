package histories_test

import (
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// scenarioIn runs f in a bubble with simulated time, over n backends.
func scenarioIn(t *testing.T, n int, f func(t *testing.T, w *mirrorfixture.World)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { f(t, mirrorfixture.NewWorld(t, n)) })
}
