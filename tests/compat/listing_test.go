package compat

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// recording returns the directory of the release that this run records, or "" in a normal
// run. See the package comment.
func recording() string {
	if name := os.Getenv("RAIDSTORAGE_RELEASE"); name != "" {
		return filepath.Join("testdata", name)
	}
	return ""
}

// keep checks that now contains every line of the named listing, in each release that has it.
func keep(t *testing.T, name string, now []string) {
	t.Helper()
	if dir := recording(); dir != "" {
		writeListing(t, filepath.Join(dir, name+".txt"), slices.Compact(slices.Sorted(slices.Values(now))))
	}
	for _, path := range released(t, name+".txt") {
		lines := listing(t, path)
		if len(lines) == 0 {
			t.Errorf("%s is empty", path)
		}
		for _, line := range gone(lines, now) {
			t.Errorf("%s: no longer true: %s", path, line)
		}
	}
}

func writeListing(t *testing.T, path string, lines []string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(strings.Join(lines, "\n")+"\n"), 0o644); err != nil {
		t.Fatal(err)
	}
}

func writeFile(t *testing.T, path string, data []byte) {
	t.Helper()
	testutil.Must(t, os.MkdirAll(filepath.Dir(path), 0o755))
	testutil.Must(t, os.WriteFile(path, data, 0o600))
}

// prefixed returns the lines with prefix before each.
func prefixed(prefix string, lines []string) (all []string) {
	for _, line := range lines {
		all = append(all, prefix+line)
	}
	return all
}

// eventually polls until done returns true.
func eventually(t *testing.T, what string, done func() bool) {
	t.Helper()
	testutil.Eventually(t, time.Minute, 50*time.Millisecond, what, done)
}

// gone returns the lines of released that are not in now.
func gone(released, now []string) (lines []string) {
	there := make(map[string]bool)
	for _, line := range now {
		there[line] = true
	}
	for _, line := range released {
		if !there[line] {
			lines = append(lines, line)
		}
	}
	return lines
}

// listing reads the lines of a file, skipping empty lines and comments.
func listing(t *testing.T, path string) (lines []string) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		if line = strings.TrimSpace(line); line != "" && !strings.HasPrefix(line, "#") {
			lines = append(lines, line)
		}
	}
	return lines
}
