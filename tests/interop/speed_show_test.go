//go:build interop && compare

package interop_test

import (
	"path/filepath"
	"strings"
	"testing"
)

// TestSpeedOfShow measures zeoraid show -all against a Python loop with zodb-json-codec, on a Plone site
// and on ten copies of it. It needs RAIDSTORAGE_TOOLS, and RAIDSTORAGE_PLONE to create the sites.
func TestSpeedOfShow(t *testing.T) {
	site := newPloneBench(t, "plone_objects")
	b := &backupBench{t: t, ctx: site.ctx}
	python := interpreter(t, "RAIDSTORAGE_TOOLS")
	timed := func(args ...string) func() cost { return func() cost { return b.run(args) } }
	lines := func(args []string) int { return strings.Count(must(t, ".", args[0], args[1:]...), "\n") }
	b.compare("startup", 5, timed(site.program, "version"), timed(python, "-c", "import ZODB.FileStorage, zodb_json_codec"))
	for _, name := range []string{"Data.fs", "Large.fs"} {
		file := filepath.Join(site.instance, "var", name)
		ours := []string{site.program, "show", file, "-all"}
		peer := []string{python, "testdata/plone_objects.py", "dump", file}
		got, want := lines(ours), lines(peer)
		if got != want {
			t.Fatalf("%s: %d lines, and %d from Python", name, got, want)
		}
		t.Logf("%-8s %d objects", name, got)
		b.compare(name, 5, timed(ours...), timed(peer...))
	}
}
