//go:build interop

package main

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestCheckFindsARecordThatNeedsAChown(t *testing.T) {
	const nobody = 65534
	dir := testutil.ShortDir(t)
	path := writeCheckedConfig(t, dir)
	_, stop := startServer(t, "serve", "-config", path)
	stop()
	err := filepath.WalkDir(dir, func(path string, e os.DirEntry, err error) error {
		if err != nil || e.Name() == "membership.json" {
			return err
		}
		return os.Chown(path, nobody, nobody)
	})
	if err != nil {
		t.Fatal(err)
	}
	runExpecting(t, exitClean, `"membership.json" belongs to root`, "check", "-config", path)
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "check", "-config", path) // its directory is private
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	out, err := cmd.CombinedOutput()
	if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != exitFindings || !strings.Contains(string(out), "membership.json: permission denied") {
		t.Errorf("as the service's user: %v\n%s", err, out)
	}
}
