//go:build long

package main

import (
	"errors"
	"os/exec"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage"
)

// A server process is killed, restarted, and shut down by signals.
func TestServeSurvivesKillsAndStopsOnSignals(t *testing.T) {
	if ranInChild(t) {
		return
	}
	program, dir := executable(t), t.TempDir()
	tids := make(map[raidstorage.OID]raidstorage.TID)
	for oid, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGKILL, syscall.SIGTERM, syscall.SIGINT} {
		cmd, out, log := start(t, program, serveArgs(dir)...)
		s := &server{log: log, exit: make(chan int, 1)}
		s.await(t, out)
		for oid, tid := range tids {
			wantOne(t, s.zeo, oid, tid)
		}
		tids[raidstorage.OID(oid+1)] = commitOne(t, s.zeo, raidstorage.OID(oid+1))
		if err := cmd.Process.Signal(signal); err != nil {
			t.Fatal(err)
		}
		err := cmd.Wait()
		if exit, failed := errors.AsType[*exec.ExitError](err); signal == syscall.SIGKILL && !(failed && !exit.Exited()) {
			t.Errorf("%v: %v", signal, err)
		} else if signal != syscall.SIGKILL && err != nil {
			t.Errorf("%v: %v\n%s", signal, err, s.log)
		}
	}
	wantIntact(t, dir)
}

// The system's temporary directory may be too small for a blob, or may not exist.
func TestServeTakesBlobsWithoutATemporaryDirectory(t *testing.T) {
	program, dir := executable(t), t.TempDir()
	cmd, out, log := start(t, "/usr/bin/env", append([]string{"TMPDIR=" + dir + "/none", program}, serveArgs(dir)...)...)
	s := &server{log: log, exit: make(chan int, 1)}
	s.await(t, out)
	wantOne(t, s.zeo, 1, commitOne(t, s.zeo, 1))
	if state := signalAndWait(t, cmd, syscall.SIGTERM); state.ExitCode() != exitClean {
		t.Errorf("%v\n%s", state, log)
	}
}
