//go:build interop

package interop_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// A backup is restored on one backend, which is then forced. The only client has cached later
// transactions.
func TestCacheDropsTransactionsThatAForcedStartDiscarded(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	program, address, dir, cache := build(ctx, t), freeAddress(t), t.TempDir(), t.TempDir()
	client := func(want string, value ...string) {
		t.Helper()
		said := pythonOutput(ctx, t, "cached.py", append([]string{address, cache}, value...)...) // it warns when it drops its cache
		if !strings.HasSuffix(strings.TrimSpace(said), "reads "+want) {
			t.Errorf("the client printed %q, want %s", said, want)
		}
	}
	serve := func(do func(), flags ...string) {
		t.Helper()
		s := serveProgram(ctx, t, program, append([]string{"-data", dir, "-listen", address, "-admin", freeAddress(t)}, flags...)...)
		do()
		s.stop(ctx, t)
	}
	copied, backup := filepath.Join(dir, "1"), filepath.Join(t.TempDir(), "1")
	serve(func() { client("None", "good") })
	if err := os.CopyFS(backup, os.DirFS(copied)); err != nil {
		t.Fatal(err)
	}
	serve(func() { client("good", "bad"); client("bad") })
	if err := os.RemoveAll(copied); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(copied, os.DirFS(backup)); err != nil {
		t.Fatal(err)
	}
	serve(func() { client("good", "better"); client("better") }, "-force", "1")
}
