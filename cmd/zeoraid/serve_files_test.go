//go:build long

package main

import (
	"errors"
	"os"
	"strings"
	"syscall"
	"testing"
)

// systemd would otherwise kill the server during the copy of a large file, which destroys the rest.
func TestServeExtendsTheStopTimeoutWhileItSavesADeletedFile(t *testing.T) {
	dir, manager := t.TempDir(), listen(t)
	cmd, out, log := start(t, "/usr/bin/env", "NOTIFY_SOCKET="+manager.path,
		executable(t), "serve", "-config", writeBackupConfig(t, dir, ""), "-admin", "127.0.0.1:0", "-log-level", "error")
	s := &server{log: log, exit: make(chan int, 1)}
	s.await(t, out)
	manager.next("EXTEND") // skips the messages of the start
	commitOne(t, s.zeo, 1)
	if err := os.Remove(dir + "/disk/Data.fs"); err != nil {
		t.Fatal(err)
	}
	signalAndWait(t, cmd, syscall.SIGTERM)
	if message := manager.next("STOPPING"); message != "EXTEND_TIMEOUT_USEC=180000000" {
		t.Errorf("got %q\n%s", message, log)
	}
}

// The file process has other standard streams than the server.
func TestServeLogsThroughALinkToStandardError(t *testing.T) {
	dir := t.TempDir()
	conf := "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<mappingstorage 1/>\n<eventlog>\n<logfile>\npath " + dir + "/log\n</logfile>\n</eventlog>\n"
	if err := errors.Join(os.Symlink("/dev/stderr", dir+"/log"), os.WriteFile(dir+"/zeo.conf", []byte(conf), 0o600)); err != nil {
		t.Fatal(err)
	}
	cmd, out, log := start(t, executable(t), "serve", "-config", dir+"/zeo.conf", "-admin", "127.0.0.1:0")
	(&server{log: log, exit: make(chan int, 1)}).await(t, out)
	signalAndWait(t, cmd, syscall.SIGTERM)
	if !strings.Contains(log.String(), "shutting down") {
		t.Errorf("standard error has %q", log)
	}
}
