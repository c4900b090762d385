//go:build interop

package compat

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestUndelete runs zeoraid-undelete on a Zope site in which a release has brought back a folder after a
// pack. The listing holds the exit statuses, the JSON, the transactions and the results in Python.
// TestPythonAPI covers the flags and the signatures.
func TestUndelete(t *testing.T) {
	t.Parallel()
	zope := os.Getenv("RAIDSTORAGE_ZOPE")
	if zope == "" {
		t.Fatal("RAIDSTORAGE_ZOPE is not set: it is the path of a Python with Zope, which \".ci/python requirements-zope.txt\" prints")
	}
	run := func(mode, dir string) []string {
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
		run("make", site)
		must(t, os.MkdirAll(filepath.Join(dir, "undelete"), 0o755))
		for _, name := range []string{"Data.fs", "Data.fs.old"} {
			data, err := os.ReadFile(filepath.Join(site, name))
			must(t, err)
			must(t, os.WriteFile(filepath.Join(dir, "undelete", name), data, 0o644))
		}
	}
	for _, fixture := range released(t, "undelete") {
		site := t.TempDir()
		must(t, os.CopyFS(site, os.DirFS(fixture)))
		keep(t, "undelete", run("use", site))
	}
}
