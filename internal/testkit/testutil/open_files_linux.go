package testutil

import (
	"os"
	"path/filepath"
	"testing"
)

// OpenFileContents returns the joined contents of the files in dir that this process has open, including unlinked ones.
func OpenFileContents(t testing.TB, dir string) (contents []byte) {
	t.Helper()
	dir, err := filepath.EvalSymlinks(dir)
	if err != nil {
		t.Fatal(err)
	}
	descriptors, _ := filepath.Glob("/proc/self/fd/*") // the pattern is valid
	for _, descriptor := range descriptors {
		if path, err := os.Readlink(descriptor); err != nil || filepath.Dir(path) != dir {
			continue
		}
		data, err := os.ReadFile(descriptor)
		if err != nil {
			t.Fatal(err)
		}
		contents = append(contents, data...)
	}
	return contents
}
