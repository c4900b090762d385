//go:build long

package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// TestBenchCommandsInTheManualWork runs the commands in docs/reference/performance.md.
func TestBenchCommandsInTheManualWork(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile(filepath.Join("..", "..", "docs", "reference", "performance.md"))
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

func TestBenchComparesTwoServers(t *testing.T) {
	t.Parallel()
	s, _ := startServer(t, serveArgs(t.TempDir())...)
	peer, _ := startServer(t, serveArgs(t.TempDir())...)
	args := []string{"bench", "-objects", "100", "-time", "10ms", "-rounds", "1"}
	status, out, errs := runContext(t.Context(), append(args, "-json", s.zeo, peer.zeo)...)
	if status != exitClean {
		t.Fatalf("exit status %d: %s", status, errs)
	}
	lines := strings.Split(strings.TrimSuffix(out, "\n"), "\n")
	if len(lines) != len(defaultWorkloads(1, 1)) {
		t.Errorf("%d lines:\n%s", len(lines), out)
	}
	for _, line := range lines {
		var row benchRow
		if err := json.Unmarshal([]byte(line), &row); err != nil || row.PerSecond <= 0 || row.PeerPerSecond <= 0 || row.Ratio <= 0 {
			t.Errorf("%s: %v", line, err)
		}
	}
	if status, out, errs = runContext(t.Context(), append(args, s.zeo)...); status != exitClean || !strings.Contains(out, "commit of 100 objects, 1 client") || strings.Contains(out, "ratio") {
		t.Errorf("exit status %d:\n%s%s", status, out, errs)
	}
}

// The benchmark runs each workload with each number of clients, while idle clients are connected.
func TestBenchWithManyClients(t *testing.T) {
	t.Parallel()
	s, _ := startServer(t, serveArgs(t.TempDir())...)
	peer, _ := startServer(t, serveArgs(t.TempDir())...)
	args := []string{"bench", "-objects", "100", "-time", "10ms", "-rounds", "1", "-clients", "1,20", "-idle", "5"}
	status, out, errs := runContext(t.Context(), append(args, "-json", s.zeo, peer.zeo)...)
	if status != exitClean {
		t.Fatalf("exit status %d: %s", status, errs)
	}
	var got []string
	for line := range strings.Lines(out) {
		var row benchRow
		if err := json.Unmarshal([]byte(line), &row); err != nil || row.PerSecond <= 0 || row.Ratio <= 0 || row.PeerP99Micros < row.PeerP50Micros || row.Idle != 5 {
			t.Errorf("%s: %v", line, err)
		}
		got = append(got, fmt.Sprintf("%s %d: %d and %d", row.Work, row.Connections, row.Loads, row.Objects))
	}
	want := []string{"load 1: 0 and 0", "load 20: 0 and 0", "commit 1: 0 and 1", "commit 20: 0 and 1", "mix 1: 20 and 1", "mix 20: 20 and 1"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}

	args = append(args, "-work", "commit,load", s.zeo)
	if runtime.GOOS == "linux" {
		args = append(args, "-pid", fmt.Sprint(os.Getpid()))
	}
	status, out, errs = runContext(t.Context(), args...)
	lines := strings.Split(out, "\n")
	if status != exitClean || len(lines) != 6 || !strings.HasPrefix(lines[0], "WORK ") || !strings.HasPrefix(lines[2], "commit            20 ") || !strings.HasPrefix(lines[3], "load               1 ") {
		t.Errorf("exit status %d:\n%s%s", status, out, errs)
	}
}
