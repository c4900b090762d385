package main

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"runtime"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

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

// closingPort returns a local port that closes connections without responding.
func closingPort(t *testing.T) (port string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			c.Close()
		}
	}()
	_, port, err = net.SplitHostPort(l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	return port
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

func TestBenchExplainsInvalidArguments(t *testing.T) {
	t.Parallel()
	port := closingPort(t)
	for _, args := range [][]string{
		{}, {"-rounds", "0", "x:1"}, {"-time", "0s", "x:1"}, {"127.0.0.1:" + port}, {"a", "b", "c"},
		{"-clients", "1,x", "x:1"}, {"-clients", "0", "x:1"}, {"-clients", "1", "-work", "loads", "x:1"}, {"-work", "load", "x:1"},
		{"-idle", "-1", "x:1"}, {"-pid", "-1", "x:1"}, {"-peer-pid", fmt.Sprint(os.Getpid()), "x:1"},
	} {
		if status, _, errs := runContext(t.Context(), append([]string{"bench"}, args...)...); status != exitUnknown || errs == "" {
			t.Errorf("%q: exit status %d: %s", args, status, errs)
		}
	}
	for _, address := range []string{port, "localhost:" + port} { // flags may follow the address
		status, _, errs := runContext(t.Context(), "bench", address, "-time", "10ms")
		if status != exitUnknown || !strings.Contains(errs, ":"+port+": ") || !strings.Contains(errs, "hint: ADDRESS is the server's ZEO address") {
			t.Errorf("%s: exit status %d: %s", address, status, errs)
		}
	}
}
