//go:build long

package cluster_test

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// watchedServer is a process with a watchdog.
type watchedServer struct {
	t      *testing.T
	cmd    *exec.Cmd
	stdin  io.Closer
	lines  *bufio.Reader
	stderr bytes.Buffer // read after the process has exited
}

func startWatched(t *testing.T, role string) *watchedServer {
	t.Helper()
	s := &watchedServer{t: t, cmd: exec.CommandContext(t.Context(), os.Args[0])}
	s.cmd.Env, s.cmd.Stderr = append(os.Environ(), watchdogRoleEnv+"="+role), &s.stderr
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	stdin, err := s.cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout, err := s.cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	s.stdin, s.lines = stdin, bufio.NewReader(stdout)
	if err := s.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	for range 3 { // by then the watchdog has started, or is about to
		s.awaitHeartbeat()
	}
	return s
}

func (s *watchedServer) awaitHeartbeat() {
	s.t.Helper()
	if line, err := s.lines.ReadString('\n'); line != "works\n" {
		s.t.Fatalf("%q, %v: %v: %s", line, err, s.cmd.Wait(), &s.stderr)
	}
}

// signal sends a signal to the server alone, or to its process group, which includes the watchdog.
func (s *watchedServer) signal(to int, signal syscall.Signal) {
	s.t.Helper()
	if err := syscall.Kill(to, signal); err != nil {
		s.t.Fatal(err)
	}
}

// wantAlive reads more heartbeats than can have been buffered, and then stops the server.
func (s *watchedServer) wantAlive() {
	s.t.Helper()
	for range 15 {
		s.awaitHeartbeat()
	}
	s.stdin.Close()
	io.Copy(io.Discard, s.lines)
	if err := s.cmd.Wait(); err != nil {
		s.t.Errorf("%v: %s", err, &s.stderr)
	}
}

func TestHungServerIsKilled(t *testing.T) {
	t.Parallel()
	s := startWatched(t, "server")
	s.signal(s.cmd.Process.Pid, syscall.SIGSTOP)
	io.Copy(io.Discard, s.lines)
	err := s.cmd.Wait()
	if status := s.cmd.ProcessState.Sys().(syscall.WaitStatus); !status.Signaled() || !strings.Contains(s.stderr.String(), "unresponsive for 2s") {
		t.Errorf("%v: %s", err, &s.stderr)
	}
}

// Each step of sending a heartbeat takes longer here than the watchdog's timeout.
func TestHeartbeatHasNoDeadline(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	heartbeats := 0
	err := cluster.StartWatchdog(ctx, exec.Command("/bin/sh", "-c", testutil.Script("cat <&3 >/dev/null")), time.Nanosecond, func() bool {
		if heartbeats++; heartbeats == 100 {
			cancel()
		}
		return true
	})
	if err != nil || heartbeats < 100 {
		t.Errorf("%d signs, %v", heartbeats, err)
	}
}

// The server is stopped for longer than the watchdog's timeout, and survives.
func TestPausesThatTheWatchdogTolerates(t *testing.T) {
	t.Parallel()
	const long = watchdogTimeout + watchdogTimeout/2
	t.Run("the watchdog pauses too, as when the machine is suspended", func(t *testing.T) {
		t.Parallel()
		s := startWatched(t, "server")
		s.signal(-s.cmd.Process.Pid, syscall.SIGSTOP)
		<-time.After(long)
		s.signal(-s.cmd.Process.Pid, syscall.SIGCONT)
		s.wantAlive()
	})
	t.Run("the host is not the leader", func(t *testing.T) {
		t.Parallel()
		s := startWatched(t, "resting")
		s.signal(s.cmd.Process.Pid, syscall.SIGSTOP)
		<-time.After(long)
		s.signal(s.cmd.Process.Pid, syscall.SIGCONT)
		s.wantAlive()
	})
	t.Run("a debugger is attached", func(t *testing.T) {
		t.Parallel()
		s := startWatched(t, "server")
		pid := s.cmd.Process.Pid
		runtime.LockOSThread() // ptrace attaches to the calling thread
		defer runtime.UnlockOSThread()
		if err := syscall.PtraceAttach(pid); err != nil {
			t.Fatal(err)
		}
		s.signal(pid, syscall.SIGSTOP)
		<-time.After(long)
		if err := syscall.PtraceDetach(pid); err != nil {
			t.Fatal(err)
		}
		s.signal(pid, syscall.SIGCONT)
		s.wantAlive()
	})
}
