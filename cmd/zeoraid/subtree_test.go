package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestExportAndUndeleteRejectBadInput(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	taken, output := filepath.Join(dir, "taken"), filepath.Join(dir, "new.zexp")
	if err := os.WriteFile(taken, []byte("not a database"), 0o600); err != nil {
		t.Fatal(err)
	}
	for message, args := range map[string][]string{
		"-oid is required":        {"export", taken, "-before", "now"},
		"-before is required":     {"undelete", taken, "-oid", "0x1a"},
		"expected an oid":         {"export", taken, "-oid", "/news", "-before", "now"},
		"already exists":          {"export", taken, "-oid", "1", "-before", "now", "-o", taken},
		"open " + taken:           {"export", taken, "-oid", "1", "-before", "now", "-o", output},
		"restore to a scratch":    {"export", dir, "-oid", "1", "-before", "now", "-o", output, "-scratch-dir", dir},
		"with -dest":              {"undelete", taken, "-oid", "1", "-before", "now", "-yes"},
		"is not a running server": {"undelete", dir, "-oid", "1", "-before", "now", "-dest", taken},
	} {
		if status, _, stderr := runCommand(t, args...); status != exitUnknown || !strings.Contains(stderr, message) {
			t.Errorf("%q: exit status %d and %q, want %q", args, status, stderr, message)
		}
	}
	if left, _ := os.ReadDir(dir); len(left) != 1 {
		t.Errorf("the commands left %v", left)
	}
}
