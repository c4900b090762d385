//go:build interop && compare

package interop_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// TestSpeedOfUsage measures zeoraid usage against ZODB's analyze script, which only sums up the
// records by class.
func TestSpeedOfUsage(t *testing.T) {
	b := newBackupBench(t, 1)
	file := b.site + "/Data.fs"
	analyze := func() cost { return b.run([]string{testutil.Python(t), "-m", "ZODB.scripts.analyze", file}) }
	usage := func(flags ...string) func() cost {
		return func() cost { return b.run(append([]string{b.program, "usage", file}, flags...)) }
	}
	b.compare("usage", 9, usage(), analyze)
	b.compare("blobs", 9, usage("-blob-dir", b.site+"/blobs"), analyze)
}
