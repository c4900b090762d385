//go:build long || interop

package main

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/process/daemon"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// containerStopTimeout is how long container runtimes wait after SIGTERM by default.
const containerStopTimeout = 10 * time.Second

// executable returns the path of the zeoraid command; see TestMain.
//
// Tests must start it before they call t.Parallel. Between fork and exec, a child holds the file
// locks and the listeners of this process, and keeps other tests from reopening what they have closed.
func executable(t *testing.T) string {
	t.Helper()
	path, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// start starts the program. Its log may be read after it has exited.
func start(t *testing.T, program string, args ...string) (cmd *exec.Cmd, out io.Reader, log *bytes.Buffer) {
	t.Helper()
	cmd, log = exec.CommandContext(t.Context(), program, args...), new(bytes.Buffer)
	cmd.Stderr = log
	cmd.Env = append(os.Environ(), "GORACE=atexit_sleep_ms=0 "+os.Getenv("GORACE"))
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	return cmd, out, log
}

// signalAndWait sends a signal, and kills the process if it outlasts containerStopTimeout.
func signalAndWait(t *testing.T, cmd *exec.Cmd, signal syscall.Signal) *os.ProcessState {
	t.Helper()
	if err := cmd.Process.Signal(signal); err != nil {
		t.Fatal(err)
	}
	kill := time.AfterFunc(containerStopTimeout, func() { cmd.Process.Kill() })
	defer kill.Stop()
	if _, failed := errors.AsType[*exec.ExitError](cmd.Wait()); !failed && cmd.ProcessState == nil {
		t.Fatal("Wait returned without the exit status of the process")
	}
	return cmd.ProcessState
}

// A client that has voted and never finishes must not prevent a graceful shutdown.
func TestServeShutsDownOnTheSameSignalsAsRunzeo(t *testing.T) {
	program := executable(t)
	// Under nohup, the server would otherwise inherit an ignored SIGHUP.
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)
	defer signal.Stop(hangups)
	for _, test := range []struct {
		signal syscall.Signal
		want   int
		flags  []string
	}{
		{syscall.SIGTERM, exitClean, nil}, // with the default grace
		{syscall.SIGINT, exitClean, []string{"-grace", "100ms"}},
		{syscall.SIGHUP, exitRestart, []string{"-grace", "100ms"}},
	} {
		t.Run(test.signal.String(), func(t *testing.T) {
			dir := t.TempDir()
			cmd, out, log := start(t, program, append(serveArgs(dir), test.flags...)...)
			s := &server{log: log, exit: make(chan int, 1)}
			s.await(t, out)
			voteWithoutFinish(t, s.zeo)
			t.Parallel()
			if state := signalAndWait(t, cmd, test.signal); state.ExitCode() != test.want {
				t.Errorf("%v, want exit status %d\n%s", state, test.want, log)
			}
			if audited := strings.Contains(log.String(), "audit action=restart from=SIGHUP"); audited != (test.signal == syscall.SIGHUP) {
				t.Errorf("audited as a restart: %t\n%s", audited, log)
			}
			wantIntact(t, dir)
			if _, err := os.Stat(filepath.Join(dir, "1", "Data.fs.index")); err != nil {
				t.Errorf("the storages were not closed: %v", err)
			}
		})
	}
	t.Parallel() // all processes have been started
}

// Log rotation may happen at any time, even while startup waits for a backend's server.
func TestServeHandlesSignalsDuringStartup(t *testing.T) {
	program, dir := executable(t), t.TempDir()
	absent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer absent.Close()
	path, log := filepath.Join(dir, "zeo.conf"), filepath.Join(dir, "log")
	conf := "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<zeoclient 1>\nserver " + absent.Addr().String() + "\n</zeoclient>\n" +
		"<eventlog>\n<logfile>\npath " + log + "\n</logfile>\n</eventlog>\n"
	if err := os.WriteFile(path, []byte(conf), 0o666); err != nil {
		t.Fatal(err)
	}
	cmd, _, stderr := start(t, program, "serve", "-config", path, "-admin", "none")
	conn, err := absent.Accept()
	if err != nil {
		t.Fatal(err)
	}
	conn.Close()
	if err := os.Rename(log, log+".1"); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Mkfifo(log, 0o600); err != nil { // opening a FIFO blocks until the other end is opened
		t.Fatal(err)
	}
	if err := cmd.Process.Signal(syscall.SIGUSR2); err != nil {
		t.Fatal(err)
	}
	late := time.AfterFunc(time.Minute, func() {
		t.Error("the log is not opened again")
		os.OpenFile(log, os.O_RDWR, 0)
	})
	reopened, err := os.Open(log)
	late.Stop()
	if err != nil {
		t.Fatal(err)
	}
	defer reopened.Close()
	if state := signalAndWait(t, cmd, syscall.SIGTERM); state.ExitCode() != exitClean {
		t.Errorf("%v\n%s", state, stderr)
	}
}

func TestWatchdogRefusesToRunWithoutAServer(t *testing.T) {
	out, err := exec.CommandContext(t.Context(), executable(t), daemon.WatchdogCommand, "2s").CombinedOutput()
	if err == nil || !strings.Contains(string(out), "was not started by") {
		t.Errorf("%v: %s", err, out)
	}
}

// notifySocket is where a service manager listens.
type notifySocket struct {
	t    *testing.T
	conn *net.UnixConn
	path string
}

func listen(t *testing.T) notifySocket {
	t.Helper()
	path := filepath.Join(testutil.ShortDir(t), "notify")
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return notifySocket{t, conn, path}
}

// next returns the first line of the next message that does not start with skip.
func (l notifySocket) next(skip string) string {
	l.t.Helper()
	if err := l.conn.SetReadDeadline(time.Now().Add(time.Minute)); err != nil {
		l.t.Fatal(err)
	}
	buffer := make([]byte, 4096)
	for {
		n, err := l.conn.Read(buffer)
		if err != nil {
			l.t.Fatal(err)
		}
		line, _, _ := strings.Cut(string(buffer[:n]), "\n")
		if skip == "" || !strings.HasPrefix(line, skip) {
			return line
		}
	}
}

// The server notifies systemd when it is ready, reloads and stops, and sends it heartbeats.
func TestServeNotifiesSystemd(t *testing.T) {
	program, manager := executable(t), listen(t)
	path := filepath.Join(t.TempDir(), "zeo.conf")
	conf := "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<raidstorage main>\n<mappingstorage a/>\n<mappingstorage b/>\n</raidstorage>\n"
	if err := os.WriteFile(path, []byte(conf), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd, out, log := start(t, "/usr/bin/env", "NOTIFY_SOCKET="+manager.path, "WATCHDOG_USEC=300000",
		program, "serve", "-config", path, "-admin", "127.0.0.1:0")
	s := &server{log: log, exit: make(chan int, 1)}
	if first := manager.next(""); first != "EXTEND_TIMEOUT_USEC=60000000" {
		t.Errorf("at the start: %q", first)
	}
	s.await(t, out)
	if ready := manager.next("EXTEND"); ready != "READY=1" {
		t.Errorf("when it is ready: %q", ready)
	}
	for range 3 {
		if sign := manager.next(""); sign != "WATCHDOG=1" {
			t.Errorf("while it serves: %q", sign)
		}
	}
	conf = strings.Replace(conf, "</raidstorage>", "read-policy primary-first\n</raidstorage>", 1)
	if err := os.WriteFile(path, []byte(conf), 0o600); err != nil {
		t.Fatal(err)
	}
	if status, _, errs := runContext(t.Context(), "reload", "-admin", s.admin); status != exitClean {
		t.Fatalf("reload: %d: %s", status, errs)
	}
	if begun, ended := manager.next("WATCHDOG"), manager.next("WATCHDOG"); begun != "RELOADING=1" || ended != "READY=1" {
		t.Errorf("at a reload: %q, %q", begun, ended)
	}
	if state := signalAndWait(t, cmd, syscall.SIGTERM); state.ExitCode() != exitClean {
		t.Errorf("%v\n%s", state, log)
	}
	if end := manager.next("WATCHDOG"); end != "STOPPING=1" {
		t.Errorf("at the end: %q", end)
	}
}
