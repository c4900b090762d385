package main

import (
	"errors"
	"io/fs"
	"path/filepath"
	"syscall"
	"testing"
)

// A backup job in the server's group must be able to read what the server creates.
func TestServeCreatesDatabasesByTheConfiguredUmask(t *testing.T) {
	dir := t.TempDir()
	cmd, out, log := start(t, executable(t), "serve", "-config", runnerFile(t, dir, "umask 027"), "-admin", "127.0.0.1:0")
	s := &server{log: log, exit: make(chan int, 1)}
	s.await(t, out)
	commitOne(t, s.zeo, 0)
	if state := signaled(t, cmd, syscall.SIGTERM); state.ExitCode() != exitClean {
		t.Fatalf("%v\n%s", state, log)
	}
	top, state, seen := filepath.Join(dir, "1"), filepath.Join(dir, "state"), 0
	check := func(path string, d fs.DirEntry, err error) error {
		if err != nil || path == top || path == filepath.Join(state, "tmp") {
			return err
		}
		want := fs.FileMode(0o640)
		if d.IsDir() {
			want = 0o750
		} else if filepath.Ext(path) == ".blob" {
			want = 0o440
		}
		info, err := d.Info()
		if seen++; err == nil && info.Mode().Perm() != want {
			t.Errorf("%s has mode %o, want %o", path, info.Mode().Perm(), want)
		}
		return err
	}
	if err := errors.Join(filepath.WalkDir(top, check), filepath.WalkDir(state, check)); err != nil || seen < 9 {
		t.Errorf("%d files, %v", seen, err)
	}
}
