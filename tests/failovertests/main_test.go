//go:build interop && linux

package failovertests

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/zeoraid/raidstorage/internal/testkit/hosttest"
)

// isolatedVariable is set in the process that runs the tests.
const isolatedVariable = "FAILOVERTESTS_ISOLATED"

// program is the path of zeoraid.
var program string

func TestMain(m *testing.M) {
	flag.Parse()
	var err error
	switch {
	case flag.Lookup("test.list").Value.String() != "":
		m.Run()
	case os.Getenv(isolatedVariable) == "":
		err = runIsolated()
	default:
		if program, err = new(hosttest.Program).Build(context.Background()); err == nil { // the parent's build
			m.Run()
		}
	}
	if err != nil {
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
	if err := mountPrivateMemory(dir); err != nil {
		return fmt.Errorf("create a mount namespace, which needs root: %w", err)
	}
	defer unmountAll(dir)
	if err := os.Setenv("TMPDIR", dir); err != nil {
		return err
	}
	var zeoraid hosttest.Program // it ends with dir
	if _, err := zeoraid.Build(ctx); err != nil {
		return err
	}
	tests := exec.CommandContext(ctx, os.Args[0], os.Args[1:]...)
	tests.Env = append(os.Environ(), isolatedVariable+"=1", zeoraid.Env())
	tests.Stdout, tests.Stderr = os.Stdout, os.Stderr
	tests.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	return tests.Run()
}

// mountPrivateMemory moves the goroutine to a new mount namespace for good, and mounts a tmpfs on dir.
// Other load on the machine's disk then cannot delay a host.
func mountPrivateMemory(dir string) error {
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return err
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return err
	}
	return unix.Mount("tmpfs", dir, "tmpfs", 0, "")
}

// unmountAll unmounts dir and the disks that aborted tests have left in it. It thaws them first,
// because a process cannot exit while it waits for a frozen disk.
func unmountAll(dir string) {
	mounts, _ := os.ReadFile("/proc/thread-self/mounts")
	for line := range strings.Lines(string(mounts)) {
		if path := strings.Fields(line)[1]; strings.HasPrefix(path, dir+"/") {
			_ = run("fsfreeze", "-u", path) // fails unless it is frozen
		}
	}
	_ = unix.Unmount(dir, unix.MNT_DETACH) // otherwise it ends with the namespace
}

// run runs a program, and includes its output in the error.
func run(name string, args ...string) error {
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s %q: %w: %s", name, args, err, out)
	}
	return nil
}
