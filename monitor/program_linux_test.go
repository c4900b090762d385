//go:build long

package monitor_test

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"
)

// A file lease simulates the hanging disk. Opening a leased file blocks until the lease is
// released, or for /proc/sys/fs/lease-break-time, 45 s. That blocks the program's process here.
func TestProgramOnAHungDiskDoesNotStallTheProcess(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "program")
	if err := os.WriteFile(path, []byte("#!/bin/sh\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	const setLease = 1024 // F_SETLEASE
	for {
		_, _, errno := syscall.Syscall(syscall.SYS_FCNTL, f.Fd(), setLease, syscall.F_WRLCK)
		if errno == 0 {
			break
		}
		if !errors.Is(errno, syscall.EAGAIN) { // another test's child process may briefly have the file open
			t.Fatalf("no lease: %v", errno)
		}
		<-time.After(time.Millisecond)
	}
	var longest time.Duration
	log := callsProgram(t, path, "", "a test", func(log string) bool {
		start := time.Now()
		runtime.GC()
		longest = max(longest, time.Since(start))
		return log != ""
	})
	if longest > 2*time.Second || !strings.Contains(log, "timed out and was killed") {
		t.Errorf("all stood still for %v; the log has %q", longest, log)
	}
}
