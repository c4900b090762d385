//go:build interop

package main

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func rootOwns(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && owner(info) == 0
}

// After a reboot, a disk is not mounted yet. Its mount point belongs to root, so that no replica is
// created in it. That must not change when root starts the server for another user.
func TestServeDoesNotChownMountPoints(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Fatal("only root can start a server as another user")
	}
	program, dir := executable(t), t.TempDir()
	if err := os.Chmod(filepath.Dir(dir), 0o755); err != nil { // the parent of the test's temporary directories
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "log"), nil, 0o600); err != nil { // the user could not create it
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
		if state := signalAndWait(t, cmd, syscall.SIGTERM); state.ExitCode() != exitClean {
			t.Errorf("%v\n%s", state, log)
		}
	}
	serve(func(s *server) { commitOne(t, s.zeo, 1) })
	point := filepath.Join(dir, "2")
	if err := errors.Join(os.Rename(point, point+" unmounted"), os.Mkdir(point, 0o755)); err != nil {
		t.Fatal(err)
	}
	serve(func(s *server) {
		if status, _, _ := runContext(t.Context(), "recover", "-wait", "2", "-admin", s.admin); status != exitFindings {
			t.Errorf("recover: exit status %d", status)
		}
	})
	if files, err := os.ReadDir(point); err != nil || len(files) > 0 || !rootOwns(point) {
		t.Errorf("the mount point has %v, %v; root's: %v", files, err, rootOwns(point))
	}
}

// Some files must be readable by the user but keep their owner. A key that only root can read is
// reported before anything changes, with the command to fix it. A read-only storage may remain
// owned by root.
func TestServeChecksButDoesNotChownKeysAndReadOnlyStorages(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Fatal("only root can start a server as another user")
	}
	program, dir := executable(t), t.TempDir()
	if err := os.Chmod(filepath.Dir(dir), 0o755); err != nil { // the parent of the test's temporary directories
		t.Fatal(err)
	}
	private, archive := filepath.Join(dir, "private"), filepath.Join(dir, "archive")
	if err := errors.Join(os.Mkdir(private, 0o700), os.Mkdir(archive, 0o755)); err != nil {
		t.Fatal(err)
	}
	key, certificate := filepath.Join(private, "key.pem"), filepath.Join(dir, "certificate.pem")
	writeKey(t, key, certificate)
	path := runnerFile(t, dir, "")
	old := fmt.Sprintf("<filestorage old>\npath %s/Data.fs\n</filestorage>\n", archive)
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	config := func(user, old, ssl string) {
		t.Helper()
		text := strings.Replace(string(text), "</zeo>\n", ssl+"</zeo>\n"+old, 1)
		if err := os.WriteFile(path, []byte(strings.Replace(text, "program runzeo\n", "program runzeo\n"+user, 1)), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	serves := func() {
		t.Helper()
		cmd, out, log := start(t, program, "serve", "-config", path, "-admin", "127.0.0.1:0")
		line, _ := bufio.NewReader(out).ReadString('\n') // the log explains any failure
		if !strings.HasPrefix(line, "zeoraid: ready") {
			cmd.Wait()
			t.Fatalf("%q, %v:\n%s", line, cmd.ProcessState, log)
		}
		if state := signalAndWait(t, cmd, syscall.SIGTERM); state.ExitCode() != exitClean {
			t.Errorf("%v\n%s", state, log)
		}
	}
	config("", old, "") // as root
	serves()
	if err := os.Chmod(filepath.Join(archive, "Data.fs"), 0o644); err != nil {
		t.Fatal(err)
	}
	old = strings.Replace(old, "</", "read-only true\n</", 1)
	ssl := fmt.Sprintf("<ssl>\ncertificate %s\nkey %s\nauthenticate %[1]s\n</ssl>\n", certificate, key)
	config("user nobody\n", old, ssl)
	for _, want := range []string{"chmod o+x " + private, "chown -R nobody " + key} {
		cmd, _, log := start(t, program, "serve", "-config", path, "-admin", "none")
		cmd.Wait()
		_, command, _ := strings.Cut(strings.TrimSpace(log.String()), "hint: run: ")
		if cmd.ProcessState.ExitCode() != exitUnknown || command != want {
			t.Fatalf("%v, want exit status %d and %q:\n%s", cmd.ProcessState, exitUnknown, want, log)
		}
		if !rootOwns(filepath.Join(dir, "1", "Data.fs")) {
			t.Error("the database was handed over before")
		}
		testutil.Shell(t, command)
	}
	serves()
	if rootOwns(filepath.Join(dir, "1", "Data.fs")) || !rootOwns(filepath.Join(archive, "Data.fs")) {
		t.Error("not the mirror's files alone were handed over")
	}
}
