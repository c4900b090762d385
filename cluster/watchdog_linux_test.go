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

	"github.com/zeoraid/raidstorage/cluster"
)

// keptServer is a process with a keeper.
type keptServer struct {
	t     *testing.T
	cmd   *exec.Cmd
	stdin io.Closer
	lines *bufio.Reader
	says  bytes.Buffer // read when it has ended
}

func startKept(t *testing.T, role string) *keptServer {
	t.Helper()
	s := &keptServer{t: t, cmd: exec.CommandContext(t.Context(), os.Args[0])}
	s.cmd.Env, s.cmd.Stderr = append(os.Environ(), keptEnv+"="+role), &s.says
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
	for range 3 { // the keeper has started when the first ones were sent, or starts soon
		s.works()
	}
	return s
}

func (s *keptServer) works() {
	s.t.Helper()
	if line, err := s.lines.ReadString('\n'); line != "works\n" {
		s.t.Fatalf("%q, %v: %v: %s", line, err, s.cmd.Wait(), &s.says)
	}
}

// signal is for the server alone, or with its keeper.
func (s *keptServer) signal(to int, signal syscall.Signal) {
	s.t.Helper()
	if err := syscall.Kill(to, signal); err != nil {
		s.t.Fatal(err)
	}
}

// goesOn reads more signs than were left from before, and has the server end.
func (s *keptServer) goesOn() {
	s.t.Helper()
	for range 15 {
		s.works()
	}
	s.stdin.Close()
	io.Copy(io.Discard, s.lines)
	if err := s.cmd.Wait(); err != nil {
		s.t.Errorf("%v: %s", err, &s.says)
	}
}

func TestAServerThatHangsIsEnded(t *testing.T) {
	t.Parallel()
	s := startKept(t, "server")
	s.signal(s.cmd.Process.Pid, syscall.SIGSTOP)
	io.Copy(io.Discard, s.lines)
	err := s.cmd.Wait()
	if status := s.cmd.ProcessState.Sys().(syscall.WaitStatus); !status.Signaled() || !strings.Contains(s.says.String(), "unresponsive for 2s") {
		t.Errorf("%v: %s", err, &s.says)
	}
}

// TestAServerMaySleepWhileItGivesASign: each step of that takes longer here than the server's patience.
func TestAServerMaySleepWhileItGivesASign(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	heartbeats := 0
	err := cluster.Keep(ctx, exec.Command("sh", "-c", "cat <&3 >/dev/null"), time.Nanosecond, func() bool {
		if heartbeats++; heartbeats == 100 {
			cancel()
		}
		return true
	})
	if err != nil || heartbeats < 100 {
		t.Errorf("%d signs, %v", heartbeats, err)
	}
}

// TestAServerThatMaySleep is stopped for longer than the patience of its keeper, and goes on.
func TestAServerThatMaySleep(t *testing.T) {
	t.Parallel()
	const long = keeperPatience + keeperPatience/2
	t.Run("with its keeper, as when the machine is suspended", func(t *testing.T) {
		t.Parallel()
		s := startKept(t, "server")
		s.signal(-s.cmd.Process.Pid, syscall.SIGSTOP)
		<-time.After(long)
		s.signal(-s.cmd.Process.Pid, syscall.SIGCONT)
		s.goesOn()
	})
	t.Run("as it does not lead", func(t *testing.T) {
		t.Parallel()
		s := startKept(t, "resting")
		s.signal(s.cmd.Process.Pid, syscall.SIGSTOP)
		<-time.After(long)
		s.signal(s.cmd.Process.Pid, syscall.SIGCONT)
		s.goesOn()
	})
	t.Run("as a debugger has it", func(t *testing.T) {
		t.Parallel()
		s := startKept(t, "server")
		pid := s.cmd.Process.Pid
		runtime.LockOSThread() // the debugger is a thread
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
		s.goesOn()
	})
}
