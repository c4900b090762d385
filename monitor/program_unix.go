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

// shell is assumed to be on the system disk.
const shell = "/bin/sh"

// command returns a shell that executes the program. Go cannot stop the world for garbage
// collection while a child process is between fork and exec, so an executable on a hung disk would
// stall the whole server (golang/go#11155). That disk may be the reason for the alert. With a shell
// in between, only the shell blocks. The shell does not interpret the arguments.
func command(ctx context.Context, program string, args []string) *exec.Cmd {
	if _, err := os.Stat(shell); err != nil { // a container may have no shell
		return exec.CommandContext(ctx, program, args...)
	}
	return exec.CommandContext(ctx, shell, append([]string{"-c", `exec "$0" "$@"`, program}, args...)...)
}

// execError returns the reason why the shell could not execute program, or nil if err, the result
// of the shell, has another cause.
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

// killProcessGroup arranges for a cancelled cmd to be killed together with its child processes.
func killProcessGroup(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
}
