package main

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// Without <eventlog> in the file, the flag sets the log level.
func TestLogLevelFlagAppliesWithAConfigurationFile(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "zeo.conf")
	for _, test := range []struct {
		eventlog   string
		flag, want slog.Level
	}{
		{"", slog.LevelDebug, slog.LevelDebug},
		{"", slog.LevelError, slog.LevelError},
		{"", slog.LevelInfo, slog.LevelInfo},
		{"<eventlog>\nlevel warning\n</eventlog>\n", slog.LevelDebug, slog.LevelWarn},
		{"<eventlog>\nlevel debug\n</eventlog>\n", slog.LevelInfo, slog.LevelDebug},
	} {
		if err := os.WriteFile(path, []byte("<zeo>\naddress 1\n</zeo>\n<mappingstorage/>\n"+test.eventlog), 0o600); err != nil {
			t.Fatal(err)
		}
		cfg, err := serveFlags{config: path, admin: adminDisabled, logLevel: test.flag}.loader()()
		if err != nil {
			t.Fatal(err)
		}
		logger, output, err := running.OpenLog(cfg.Log, nil, io.Discard, io.Discard)
		if err != nil {
			t.Fatal(err)
		}
		if !logger.Enabled(t.Context(), test.want) || logger.Enabled(t.Context(), test.want-1) {
			t.Errorf("%q with -log-level %v does not log from %v on", test.eventlog, test.flag, test.want)
		}
		if err := output.Close(); err != nil {
			t.Error(err)
		}
	}
}

// Scripts wait until the pid file is gone, because runzeo removes it last, and then start another
// server with the same files.
func TestPidFileIsRemovedAfterTheStoragesClose(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	pid, path := filepath.Join(dir, "zeo.pid"), filepath.Join(dir, "zeo.conf")
	conf := fmt.Sprintf("<zeo>\naddress 127.0.0.1:0\npid-filename %s\n</zeo>\n<raidstorage 1>\n<filestorage a>\npath %s/a.fs\n</filestorage>\n<filestorage b>\npath %[2]s/b.fs\n</filestorage>\n</raidstorage>\n", pid, dir)
	if err := os.WriteFile(path, []byte(conf), 0o600); err != nil {
		t.Fatal(err)
	}
	s, end := startServer(t, "serve", "-config", path, "-admin", "127.0.0.1:0")
	end()
	for there := true; there; {
		_, err := os.Stat(pid)
		there = err == nil
	}
	a, err := filestorage.Open(t.Context(), dir+"/a.fs", filestorage.Options{MustExist: true})
	if err != nil {
		t.Fatal(err)
	}
	if err := a.Close(); err != nil {
		t.Error(err)
	}
	if status := s.exitStatus(t); status != exitClean {
		t.Errorf("exit status %d:\n%s", status, s.log)
	}
}

// After a reboot, a disk may be mounted late. Exit status 3 would tell systemd never to retry.
func TestMissingDiskGivesARetryableExitStatus(t *testing.T) {
	t.Parallel()
	for _, key := range []string{"path", "blob-dir"} {
		dir := t.TempDir()
		places := map[string]string{"path": dir + "/Data.fs", "blob-dir": dir + "/blobs"}
		places[key] = dir + "/disk/plone/" + key
		conf := fmt.Sprintf("<zeo>\naddress 127.0.0.1:0\n</zeo>\n<filestorage 1>\npath %s\nblob-dir %s\n</filestorage>\n", places["path"], places["blob-dir"])
		path := filepath.Join(dir, "zeo.conf")
		if err := os.WriteFile(path, []byte(conf), 0o600); err != nil {
			t.Fatal(err)
		}
		status, _, errs := runContext(t.Context(), "serve", "-config", path, "-admin", adminDisabled)
		if status != exitFindings || !strings.Contains(errs, "mount its disk") {
			t.Errorf("%s: exit status %d:\n%s", key, status, errs)
		}
	}
}

// A site's old server was started at boot, and holds the address and the first replica. The mirror
// does not start. Once the old server has stopped, the mirror continues from what that server
// wrote.
func TestServeRefusesToStartWhileTheOldServerRuns(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s, end := startServer(t, serveArgs(dir)...)
	commitOne(t, s.zeo, 1)
	end()
	if status := s.exitStatus(t); status != exitClean {
		t.Fatalf("exit status %d:\n%s", status, s.log)
	}
	old, err := filestorage.Open(t.Context(), dir+"/1/Data.fs", filestorage.Options{BlobDir: dir + "/1/blobs"})
	if err != nil {
		t.Fatal(err)
	}
	defer old.Close()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	status, _, errs := runContext(t.Context(), "serve", "-data", dir, "-listen", listener.Addr().String(), "-admin", adminDisabled)
	if status != exitFindings || !strings.Contains(errs, "address already in use") {
		t.Errorf("exit status %d:\n%s", status, errs)
	}
	txn, err := old.Begin(t.Context(), raidstorage.Meta{})
	if err == nil {
		err = raidstorage.StoreBlob(t.Context(), txn, 2, 0, []byte("cZODB.blob\nBlob\n.N."), strings.NewReader("content"))
	}
	if err == nil {
		_, err = txn.Vote(t.Context())
	}
	var tid raidstorage.TID
	if err == nil {
		tid, err = txn.Finish(t.Context())
	}
	if err = errors.Join(err, old.Close()); err != nil {
		t.Fatal(err)
	}
	s, _ = startServer(t, serveArgs(dir)...)
	wantOne(t, s.zeo, 2, tid)
}

// A site's disk is lost, with the first replica, the log, the pid file and the event program. The
// mirror must still start from the second replica.
func TestServeStartsWithoutTheDiskOfItsLogAndFirstBackend(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	site, path, tell := filepath.Join(dir, "site"), filepath.Join(dir, "zeo.conf"), filepath.Join(dir, "site", "tell")
	conf := fmt.Sprintf("<zeo>\naddress 127.0.0.1:0\npid-filename %[1]s/zeo.pid\n</zeo>\n<raidstorage 1>\nopen-timeout 1\non-event %[1]s/tell\n"+
		"<filestorage a>\npath %[1]s/a.fs\nblob-dir %[1]s/blobs\n</filestorage>\n<filestorage b>\npath %[2]s/b.fs\nblob-dir %[2]s/blobs\n</filestorage>\n</raidstorage>\n"+
		"<eventlog>\n<logfile>\npath %[1]s/log\n</logfile>\n</eventlog>\n", site, dir)
	if err := errors.Join(os.Mkdir(site, 0o700), os.WriteFile(tell, []byte("#!/bin/sh\n"), 0o700), os.WriteFile(path, []byte(conf), 0o600)); err != nil {
		t.Fatal(err)
	}
	s, end := startServer(t, "serve", "-config", path, "-admin", "127.0.0.1:0")
	tid := commitOne(t, s.zeo, 1)
	end()
	if status := s.exitStatus(t); status != exitClean {
		t.Fatalf("exit status %d:\n%s", status, s.log)
	}
	if err := os.Rename(site, site+" away"); err != nil {
		t.Fatal(err)
	}
	s, end = startServer(t, "serve", "-config", path, "-admin", "127.0.0.1:0")
	wantOne(t, s.zeo, 1, tid)
	end()
	if status := s.exitStatus(t); status != exitClean || !strings.Contains(s.log.String(), "msg=ready") {
		t.Errorf("exit status %d:\n%s", status, s.log)
	}
}

func TestOnlyTheDefaultAdminAddressIsOptional(t *testing.T) {
	t.Parallel()
	text := "<zeo>\naddress 1\n</zeo>\n<mappingstorage 1/>\n"
	silent, says := filepath.Join(t.TempDir(), "silent.conf"), filepath.Join(t.TempDir(), "says.conf")
	for path, more := range map[string]string{silent: "", says: "<admin>\naddress 8181\n</admin>\n"} {
		if err := os.WriteFile(path, []byte(text+more), 0o666); err != nil {
			t.Fatal(err)
		}
	}
	for name, test := range map[string]struct {
		flags    serveFlags
		optional bool
		address  string
	}{
		"no file":                            {serveFlags{admin: defaultAdminAddress}, true, defaultAdminAddress},
		"a file without an admin address":    {serveFlags{admin: defaultAdminAddress, config: silent}, true, defaultAdminAddress},
		"a file that sets the admin address": {serveFlags{admin: defaultAdminAddress, config: says}, false, "127.0.0.1:8181"},
		"-admin":                             {serveFlags{admin: "8182", config: says, given: []string{"admin"}}, false, "127.0.0.1:8182"},
		"-admin of a client":                 {serveFlags{admin: "http://localhost:8182/", given: []string{"admin"}}, false, "localhost:8182"},
		"-admin of a socket":                 {serveFlags{admin: "unix:ctl", given: []string{"admin"}}, false, "ctl"},
	} {
		cfg, err := test.flags.loader()()
		if err != nil {
			t.Errorf("%s: %v", name, err)
		} else if a := cfg.Admin; a.Optional != test.optional || a.Address.String() != test.address {
			t.Errorf("%s: %v, optional %v", name, a.Address, a.Optional)
		}
	}
}

// Any client of the admin API can disable backends, so its socket is private to its owner.
func TestAdminSocketIsPrivate(t *testing.T) {
	t.Parallel()
	dir := testutil.ShortDir(t)
	socket := filepath.Join(dir, "control")
	s, _ := startServer(t, "serve", "-data", dir, "-listen", "127.0.0.1:0", "-admin", "unix:"+socket)
	if s.admin != "unix:"+socket {
		t.Errorf("the admin address is %s, want the Unix socket", s.admin)
	}
	if info, err := os.Stat(socket); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%v, %v", info.Mode(), err)
	}
	if status, out, errs := runContext(t.Context(), "status", "-admin", s.admin); status != exitClean {
		t.Errorf("exit status %d: %s%s", status, out, errs)
	}
}
