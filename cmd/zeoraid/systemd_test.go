package main

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// told is where a service manager listens.
type told struct {
	t    *testing.T
	conn *net.UnixConn
	path string
}

func listen(t *testing.T) told {
	t.Helper()
	path := filepath.Join(t.TempDir(), "notify")
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return told{t, conn, path}
}

// next returns the first line of the next message, but for those that begin with skip.
func (l told) next(skip string) string {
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

// A server that systemd has started says when clients can come, that it lives, when it reads its
// configuration again, and when it ends.
func TestServeTellsSystemd(t *testing.T) {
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
	if status, _, errs := controlVerbs(t.Context(), "reload", "-admin", s.control); status != exitClean {
		t.Fatalf("reload: %d: %s", status, errs)
	}
	if begun, ended := manager.next("WATCHDOG"), manager.next("WATCHDOG"); begun != "RELOADING=1" || ended != "READY=1" {
		t.Errorf("at a reload: %q, %q", begun, ended)
	}
	if state := signaled(t, cmd, syscall.SIGTERM); state.ExitCode() != exitClean {
		t.Errorf("%v\n%s", state, log)
	}
	if end := manager.next("WATCHDOG"); end != "STOPPING=1" {
		t.Errorf("at the end: %q", end)
	}
}
