//go:build interop

package compat

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// TestUndelete runs zeoraid-undelete on a Zope site in which a release has brought back a folder after a
// pack. The listing holds the exit statuses, the JSON, the transactions and the results in Python.
// TestPythonAPI covers the flags and the signatures.
func TestUndelete(t *testing.T) {
	t.Parallel()
	testZopeSite(t, "undelete", "make", "use", "Data.fs", "Data.fs.old")
}

// TestUndeleteJournal completes the return of a large folder from the steps that a release has stored in the database.
func TestUndeleteJournal(t *testing.T) {
	t.Parallel()
	testZopeSite(t, "undelete-journal", "interrupt", "complete", "Data.fs")
}

// testZopeSite runs two modes of testdata/undelete_site.py. The first makes the files of the named fixture, and the
// second uses them.
func testZopeSite(t *testing.T, name, makeMode, useMode string, files ...string) {
	zope := os.Getenv("RAIDSTORAGE_ZOPE")
	if zope == "" {
		t.Fatal("RAIDSTORAGE_ZOPE is not set: it is the path of a Python with Zope, which \".ci/python requirements-zope.txt\" prints")
	}
	run := func(t *testing.T, mode, dir string) []string {
		cmd, stderr := wheelScript(t, zope, "undelete_site.py", mode, dir)
		cmd.Env = append(os.Environ(), "TZ=UTC")
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("%v\n%s%s", err, out, stderr)
		}
		t.Log(stderr) // the reasons of refusals
		return strings.Split(strings.TrimSpace(string(out)), "\n")
	}
	if dir := recording(); dir != "" {
		site := t.TempDir()
		run(t, makeMode, site)
		testutil.Must(t, os.MkdirAll(filepath.Join(dir, name), 0o755))
		for _, file := range files {
			data, err := os.ReadFile(filepath.Join(site, file))
			testutil.Must(t, err)
			testutil.Must(t, os.WriteFile(filepath.Join(dir, name, file), data, 0o644))
		}
	}
	for _, fixture := range released(t, name) {
		t.Run(filepath.Base(filepath.Dir(fixture)), func(t *testing.T) {
			site := t.TempDir()
			testutil.Must(t, os.CopyFS(site, os.DirFS(fixture)))
			keep(t, name, run(t, useMode, site))
		})
	}
}
