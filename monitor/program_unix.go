//go:build unix

package monitor

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"syscall"
)

// shell is on the system's disk.
const shell = "/bin/sh"

// command returns a shell that becomes the program. Go stops for its own memory management only when a
// new process has read its program, and all of the server with it (golang/go#11155). So that must not
// be a file on a disk that hangs, which may be what the program is called for. The shell waits for
// that disk alone. It reads no argument as anything but text.
func command(ctx context.Context, program string, args []string) *exec.Cmd {
	if _, err := os.Stat(shell); err != nil { // a container may have none
		return exec.CommandContext(ctx, program, args...)
	}
	return exec.CommandContext(ctx, shell, append([]string{"-c", `exec "$0" "$@"`, program}, args...)...)
}

// execError returns why the shell could not become the program, if that is what err, the end of
// command's process, says.
func execError(err error, program string) error {
	exit, ok := errors.AsType[*exec.ExitError](err)
	if !ok || exit.ExitCode() != 126 && exit.ExitCode() != 127 {
		return nil
	}
	_, err = exec.LookPath(program)
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return &fs.PathError{Op: "fork/exec", Path: program, Err: errno}
	}
	return err
}

// killProcessGroup has cmd killed with the processes that it has started.
func killProcessGroup(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
}
