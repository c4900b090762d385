//go:build long || interop

package main

import (
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// A server that root starts runs as the user of <runner>, so that runzeo can serve the same files
// as that user. Other users cannot switch, and get an error.
func TestServeRunsAsTheConfiguredUser(t *testing.T) {
	if ranInChild(t) {
		return
	}
	nobody, err := user.Lookup("nobody")
	if err != nil {
		t.Fatal(err)
	}
	uid, _ := strconv.Atoi(nobody.Uid)
	dir := t.TempDir()
	path := runnerFile(t, dir, "user nobody\numask 027")
	if os.Geteuid() != 0 {
		other := "nobody"
		if os.Geteuid() == uid {
			other = "daemon"
		}
		status, _, errs := runContext(t.Context(), "serve", "-config", runnerFile(t, dir, "user "+other), "-admin", "none")
		if status != exitUnknown || !strings.Contains(errs, "only root can change to "+other) {
			t.Errorf("exit status %d: %s", status, errs)
		}
		return
	}
	if err := os.Chmod(filepath.Dir(dir), 0o755); err != nil { // the parent of the test's temporary directories
		t.Fatal(err)
	}
	program := executable(t)
	serve := func(oid raidstorage.OID) string {
		t.Helper()
		cmd, out, log := start(t, program, "serve", "-config", path, "-admin", "127.0.0.1:0")
		s := &server{log: log, exit: make(chan int, 1)}
		s.await(t, out)
		commitOne(t, s.zeo, oid)
		if status, _, errs := runContext(t.Context(), "pack", "-admin", s.admin); status != exitClean {
			t.Errorf("pack: exit status %d: %s", status, errs)
		}
		if state := signalAndWait(t, cmd, syscall.SIGTERM); state.ExitCode() != exitClean {
			t.Errorf("%v\n%s", state, log)
		}
		text, err := os.ReadFile(filepath.Join(dir, "log"))
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	runnerFile(t, dir, "") // like versions that ignored the user
	serve(0)
	secret := filepath.Join(t.TempDir(), "secret")
	if err := errors.Join(os.WriteFile(secret, nil, 0o600), os.Symlink(secret, filepath.Join(dir, "1", "Data.fs.x"))); err != nil {
		t.Fatal(err)
	}
	runnerFile(t, dir, "user nobody\numask 027")
	if log := serve(1); !strings.Contains(log, "changed the owner of files") {
		t.Errorf("the log does not report that the owner of files changed:\n%s", log)
	}
	files := 0
	err = filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || path == dir || d.Name() == "zeo.conf" || d.Type() == fs.ModeSymlink {
			return err
		}
		info, err := d.Info()
		if files++; err == nil && owner(info) != uid {
			t.Errorf("%s is not the user's", path)
		}
		return err
	})
	if err != nil || files < 10 {
		t.Errorf("%d files, %v", files, err)
	}
	if info, err := os.Stat(secret); err != nil || owner(info) != 0 {
		t.Errorf("a file behind a link was given away: %v", err)
	}
	if info, err := os.Stat(filepath.Join(dir, "1", "Data.fs.index")); err != nil || info.Mode().Perm()&0o007 != 0 {
		t.Errorf("the umask was not obeyed: %v, %v", info.Mode(), err)
	}

	refused := func(says string) {
		t.Helper()
		cmd, _, log := start(t, program, "serve", "-config", path, "-admin", "none")
		cmd.Wait()
		if cmd.ProcessState.ExitCode() != exitUnknown || !strings.Contains(log.String(), says) {
			t.Errorf("%v, want exit status %d and %q:\n%s", cmd.ProcessState, exitUnknown, says, log)
		}
	}
	data := filepath.Join(dir, "1", "Data.fs")
	if err := errors.Join(os.Link(data, filepath.Join(dir, "another name")), os.Lchown(data, 0, 0)); err != nil {
		t.Fatal(err)
	}
	refused(fmt.Sprintf("chown -R nobody: %s/1/Data.fs* %[1]s/1/blobs", dir))
	runnerFile(t, dir, "user no-such-user")
	refused("unknown user no-such-user")
}

func owner(info fs.FileInfo) int { return int(info.Sys().(*syscall.Stat_t).Uid) }

// writeKey writes a private key that only its owner can read, and a world-readable certificate.
func writeKey(t *testing.T, key, certificate string) {
	t.Helper()
	testutil.NewCertificate(t, x509.Certificate{}, nil).Write(t, certificate, key)
	if err := os.Chmod(certificate, 0o644); err != nil {
		t.Fatal(err)
	}
}

// A backup job in the server's group must be able to read what the server creates.
func TestServeCreatesDatabasesByTheConfiguredUmask(t *testing.T) {
	dir := t.TempDir()
	cmd, out, log := start(t, executable(t), "serve", "-config", runnerFile(t, dir, "umask 027"), "-admin", "127.0.0.1:0")
	s := &server{log: log, exit: make(chan int, 1)}
	s.await(t, out)
	commitOne(t, s.zeo, 0)
	if state := signalAndWait(t, cmd, syscall.SIGTERM); state.ExitCode() != exitClean {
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
