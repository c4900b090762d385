//go:build long

package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestBenchCommandsInTheManualWork runs the commands in docs/performance.md.
func TestBenchCommandsInTheManualWork(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile(filepath.Join("..", "..", "docs", "performance.md"))
	if err != nil {
		t.Fatal(err)
	}
	s, _ := startServer(t, serveArgs(t.TempDir())...)
	peer, _ := startServer(t, serveArgs(t.TempDir())...)
	n := 0
	for line := range strings.Lines(string(page)) {
		words := strings.Fields(line)
		if len(words) < 4 || words[0] != "zeoraid" || words[1] != "bench" {
			continue
		}
		n++
		args := append(words[1:len(words)-2], "-time", "1ms", "-rounds", "1", s.zeo, peer.zeo)
		if slices.Contains(args, "-clients") {
			args = append(args, "-clients", "1,8") // a thousand clients would take a minute
		}
		if status, out, errs := runContext(t.Context(), args...); status != exitClean || !strings.Contains(out, "commit") {
			t.Errorf("%s: exit status %d:\n%s%s", line, status, out, errs)
		}
	}
	if n < 2 {
		t.Errorf("the page has %d commands", n)
	}
}
