package mirrortests

import (
	"testing"
	"testing/synctest"

	"go.uber.org/goleak"

	"github.com/zeoraid/raidstorage/internal/mirrortest"
)

// TestMain looks for leaked goroutines after all tests.
func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// world is what outlives a mirror in a test, with what the tests here want of it.
type world struct{ *mirrortest.World }

func newWorld(t *testing.T, n int) *world { return &world{mirrortest.NewWorld(t, n)} }

// scenario runs f in a bubble with simulated time, over n backends.
func scenario(t *testing.T, n int, f func(t *testing.T, w *world)) {
	t.Helper()
	t.Parallel()
	scenarioIn(t, n, f)
}

// scenarioIn is scenario in a test that runs several.
func scenarioIn(t *testing.T, n int, f func(t *testing.T, w *world)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { f(t, newWorld(t, n)) })
}
