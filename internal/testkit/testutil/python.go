package testutil

import (
	"os"
	"path/filepath"
	"testing"
)

// Python returns the path of an interpreter that has the packages of .ci/requirements.txt: the
// value of RAIDSTORAGE_PYTHON, or else the environment that .ci/run creates in the module's root.
// It ends the test if there is neither.
func Python(t testing.TB) string {
	t.Helper()
	if path := os.Getenv("RAIDSTORAGE_PYTHON"); path != "" {
		return path
	}
	dir, err := os.Getwd()
	Must(t, err)
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			break
		}
	}
	path := filepath.Join(dir, ".cache", "venv", "bin", "python")
	if _, err := os.Stat(path); err != nil {
		t.Fatalf("%v: run .ci/run, or set RAIDSTORAGE_PYTHON to a Python with .ci/requirements.txt installed", err)
	}
	return path
}
