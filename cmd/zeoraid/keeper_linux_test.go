package main

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/config"
)

// keeperOf returns the process that this one has started as a keeper with a patience that no other has.
func keeperOf(t *testing.T, patience time.Duration) int {
	t.Helper()
	again := time.NewTicker(20 * time.Millisecond)
	defer again.Stop()
	for {
		lines, err := filepath.Glob("/proc/[0-9]*/cmdline")
		if err != nil {
			t.Fatal(err)
		}
		for _, path := range lines {
			line, _ := os.ReadFile(path) // it may have ended
			status, _ := os.ReadFile(filepath.Join(filepath.Dir(path), "status"))
			if strings.HasSuffix(string(line), "\x00"+keeperWord+"\x00"+patience.String()+"\x00") &&
				strings.Contains(string(status), fmt.Sprintf("\nPPid:\t%d\n", os.Getpid())) {
				pid, err := strconv.Atoi(filepath.Base(filepath.Dir(path)))
				if err != nil {
					t.Fatal(err)
				}
				return pid
			}
		}
		select {
		case <-again.C:
		case <-t.Context().Done():
			t.Fatal("there is no keeper")
		}
	}
}

func TestAKeeperThatDiesIsStartedAgain(t *testing.T) {
	t.Parallel()
	const patience = 2345 * time.Millisecond
	ctx, cancel := context.WithCancel(t.Context())
	log := new(hostLog)
	p := program{env: env{stderr: log}, cfg: &config.Config{Cluster: &config.Cluster{Lease: patience}}, logger: slog.New(slog.NewTextHandler(log, nil))}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		p.keep(ctx, cluster.Host{}, func() bool { return true })
	}()
	defer func() { cancel(); <-ended }()
	first := keeperOf(t, patience)
	if err := syscall.Kill(first, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	select {
	case <-ended:
		t.Fatalf("nobody keeps the host any more: %s", log)
	case <-time.After(3 * keeperPause):
	}
	if next := keeperOf(t, patience); next == first {
		t.Errorf("the keeper is still process %d", next)
	}
	if n := strings.Count(log.String(), "watchdog process is not running"); n != 1 {
		t.Errorf("%d warnings: %s", n, log)
	}
}
