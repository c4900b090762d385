//go:build long

package main

import (
	"os"
	"strings"
	"testing"
)

func TestUnreadableNoteSuggestsNoRestartOfARestore(t *testing.T) {
	t.Parallel()
	d := t.TempDir()
	_, bucket := archivedSite(t, d, 0)
	args, note := stopRestore(t, d, bucket, false), d+"/b.fs.partial.horizon"
	if err := os.Symlink(note, note); err != nil { // unlike permissions, a loop also stops root
		t.Fatal(err)
	}
	if status, _, stderr := runCommand(t, args...); status == exitClean || !strings.Contains(stderr, note) || strings.Contains(stderr, "remove it") {
		t.Errorf("exit status %d:\n%s", status, stderr)
	}
}
