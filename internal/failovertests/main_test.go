//go:build interop && linux

package failovertests

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"testing"
)

// programVariable passes the path of zeoraid to the process that runs the tests.
const programVariable = "FAILOVERTESTS_PROGRAM"

func TestMain(m *testing.M) {
	flag.Parse()
	if os.Getenv(programVariable) != "" || flag.Lookup("test.list").Value.String() != "" {
		os.Exit(m.Run())
	}
	if err := runIsolated(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// runIsolated builds zeoraid, and runs the tests in a child process that has no network and its own
// mounts. A panic or an interrupt therefore leaves no mounts or files behind.
func runIsolated() error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	dir, err := os.MkdirTemp("", "failover")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	program := filepath.Join(dir, "zeoraid")
	build := exec.CommandContext(ctx, "go", "build", "-o", program, "github.com/zeoraid/raidstorage/cmd/zeoraid")
	build.Env = append(os.Environ(), "CGO_ENABLED=0") // the name resolver of a release
	if out, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("build zeoraid: %w: %s", err, out)
	}
	tests := exec.CommandContext(ctx, os.Args[0], os.Args[1:]...)
	tests.Env = append(os.Environ(), programVariable+"="+program, "TMPDIR="+dir)
	tests.Stdout, tests.Stderr = os.Stdout, os.Stderr
	tests.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	if err := tests.Start(); err != nil {
		return fmt.Errorf("create namespaces, which needs root: %w", err)
	}
	return tests.Wait()
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// run runs a program, and includes its output in the error.
func run(program string, args ...string) error {
	if out, err := exec.Command(program, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s %q: %w: %s", program, args, err, out)
	}
	return nil
}
