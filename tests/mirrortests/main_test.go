package mirrortests

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
)

// TestMain checks for leaked goroutines after all tests.
func TestMain(m *testing.M) { testutil.RunWithLeakCheck(m) }

// world holds the state that outlives a mirror, and adds this package's helpers to it.
type world struct{ *mirrorfixture.World }

func newWorld(t *testing.T, n int) *world { return &world{mirrorfixture.NewWorld(t, n)} }

// scenario runs f in simulated time, with n backends.
func scenario(t *testing.T, n int, f func(t *testing.T, w *world)) {
	t.Helper()
	t.Parallel()
	scenarioIn(t, n, f)
}

// scenarioIn is like scenario, for tests that run several scenarios.
func scenarioIn(t *testing.T, n int, f func(t *testing.T, w *world)) {
	t.Helper()
	mirrorfixture.ScenarioIn(t, n, func(t *testing.T, w *mirrorfixture.World) { f(t, &world{w}) })
}

// Short names for the helpers that these tests share with those of the mirror's internal packages.
var (
	begin           = mirrorfixture.Begin
	copyLog         = mirrorfixture.CopyLog
	undoTransaction = mirrorfixture.Undo
)

func (w *world) snapshot(i int) *memstorage.Storage { return w.Snapshot(i) }
func (w *world) commitStandalone(i, n int)          { w.CommitStandalone(i, n) }
