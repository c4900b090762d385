package main

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// After a reboot a disk is not mounted yet. Its mount point is root's, so that no copy of the database begins beneath it,
// and stays so when root starts the server for another user.
func TestServeGivesNoMountPointAway(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can start a server as another user")
	}
	program, dir := executable(t), t.TempDir()
	if err := os.Chmod(filepath.Dir(dir), 0o755); err != nil { // of all temporary directories of this test
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "log"), nil, 0o600); err != nil { // which the user could not make
		t.Fatal(err)
	}
	path := runnerFile(t, dir, "user nobody")
	addKey(t, path, "<raidstorage 1>", "open-timeout 1")
	serve := func(do func(*server)) {
		t.Helper()
		cmd, out, log := start(t, program, "serve", "-config", path, "-admin", "127.0.0.1:0")
		s := &server{log: log, exit: make(chan int, 1)}
		s.await(t, out)
		do(s)
		if state := signaled(t, cmd, syscall.SIGTERM); state.ExitCode() != exitClean {
			t.Errorf("%v\n%s", state, log)
		}
	}
	serve(func(s *server) { commitOne(t, s.zeo, 1) })
	point := filepath.Join(dir, "2")
	if err := errors.Join(os.Rename(point, point+" unmounted"), os.Mkdir(point, 0o755)); err != nil {
		t.Fatal(err)
	}
	serve(func(s *server) {
		if status, _, _ := controlVerbs(t.Context(), "recover", "-wait", "2", "-admin", s.control); status != exitFindings {
			t.Errorf("recover: exit status %d", status)
		}
	})
	if files, err := os.ReadDir(point); err != nil || len(files) > 0 || !rootOwns(point) {
		t.Errorf("the mount point has %v, %v; root's: %v", files, err, rootOwns(point))
	}
}
