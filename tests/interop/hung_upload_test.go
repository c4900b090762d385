//go:build interop

package interop_test

import (
	"os"
	"strings"
	"syscall"
	"testing"
)

// A process with an open file on a share that hangs can neither exit nor start a program.
func TestHungUploadBlocksNoAlertOrRestart(t *testing.T) {
	t.Parallel()
	s := newHungSite(t, lostNetwork)
	defer s.disk.Resume() // before the cleanups that wait for processes
	startBackup(s)
	s.check(os.WriteFile(s.expand("$DIR/on-event"), []byte(s.expand("#!/bin/sh\necho \"$@\" >>$DIR/events\n")), 0o700))
	s.edit("$DIR/zeo.conf", "</raidstorage>", "on-event $DIR/on-event\n</raidstorage>")
	s.restart()
	s.hangDuringUpload()

	s.server.expect(s.ctx, t, 0, "", "disable", "of-two")
	s.awaitText("$DIR/events", "of-two")
	for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM} {
		signalProcess(t, s.server.process, signal)
		within(t, hungBound, "the server to exit", s.server.Exited)
		s.start()
		s.upload()
	}
	s.disk.Resume()
	awaitBackup(s)
	must(t, s.dir, s.server.program, "backup", "verify", "-full", s.expand("$DISK/archive"))
}

func TestHungFileProcessCanBeKilled(t *testing.T) {
	t.Parallel()
	s := newHungSite(t, lostNetwork)
	defer s.disk.Resume()
	startBackup(s)
	s.edit("$DIR/zeo.conf", "<admin>", "<eventlog>\n<logfile>\npath $DIR/log\n</logfile>\n</eventlog>\n<admin>")
	s.restart()
	s.hangDuringUpload()
	s.server.expect(s.ctx, t, 0, "", "disable", "of-two")
	s.awaitText("$DIR/log", "action=disable") // the share does not delay a log on another disk

	pid := s.fileProcess()
	if pid == 0 {
		t.Fatal("the server has no file process")
	}
	s.check(syscall.Kill(pid, syscall.SIGKILL))
	s.disk.Resume()
	awaitBackup(s)
	s.server.stop(s.ctx, t)
	s.awaitText("$DIR/log", "shutting down")
	must(t, s.dir, s.server.program, "backup", "verify", "-full", s.expand("$DISK/archive"))
}

// upload commits blobs.
func (s *hungSite) upload() {
	s.t.Helper()
	calls := s.traffic([]string{s.server.zeo}, []hungCall{uploadCall()})
	calls.begin()
	calls.expectProgress()
	calls.stop()
}

// hangDuringUpload stops the disk while an incomplete file of the archive is open.
func (s *hungSite) hangDuringUpload() {
	s.t.Helper()
	calls := s.traffic([]string{s.server.zeo}, []hungCall{uploadCall()})
	calls.begin()
	defer calls.stop()
	s.disk.Hang()
	within(s.t, 3*hungBound, "an upload to hang", func() bool {
		if s.descriptors(s.expand("$DISK/archive/.tmp/")) > 0 {
			return true
		}
		s.disk.Resume()
		_, _ = os.Stat(s.expand("$DISK/missing")) // the calls that were waiting get their turn first
		s.disk.Hang()
		return false
	})
}

func (s *hungSite) awaitText(path, want string) {
	s.t.Helper()
	within(s.t, hungBound, want+" in "+path, func() bool {
		text, _ := os.ReadFile(s.expand(path)) // it may not exist yet
		return strings.Contains(string(text), want)
	})
}
