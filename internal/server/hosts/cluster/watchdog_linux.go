package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
)

// StartWatchdog starts a watchdog process that kills this process if it hangs, and sends it heartbeats until
// ctx is done. The program that the command watchdog starts must call [RunWatchdog] with the same
// timeout, patience.
//
// StartWatchdog calls works several times per timeout. works must return only if the process is responsive.
// Its result reports whether the watchdog should kill the process if it hangs from now on, which
// should be true while this host is the leader and another host could take over. StartWatchdog returns an
// error if the watchdog cannot be started or has exited.
func StartWatchdog(ctx context.Context, watchdog *exec.Cmd, patience time.Duration, works func() (watched bool)) error {
	heartbeats, ours, err := os.Pipe()
	if err != nil {
		return err
	}
	defer ours.Close()
	defer heartbeats.Close()
	fd, err := unix.PidfdOpen(os.Getpid(), 0)
	if err != nil {
		return fmt.Errorf("pidfd_open: %w", err)
	}
	self := os.NewFile(uintptr(fd), "pidfd")
	defer self.Close()
	watchdog.ExtraFiles = []*os.File{heartbeats, self}
	if err := watchdog.Start(); err != nil {
		return err
	}
	heartbeats.Close() // or writes would not fail when the watchdog exits
	for {
		heartbeat := byte(heartbeatDisarmed)
		if works() {
			heartbeat = heartbeatArmed
		}
		err := sendHeartbeat(ours, heartbeat)
		if err != nil || backoff.Sleep(ctx, patience/maxMissedHeartbeats) != nil {
			watchdog.Process.Kill()
			ended := watchdog.Wait()
			if err == nil {
				return nil
			}
			return fmt.Errorf("watchdog exited: %w", errors.Join(err, ended))
		}
	}
}

// sendHeartbeat writes a heartbeat. It sets no deadline, because this process may be paused for
// longer than any deadline. The pipe holds thousands of heartbeats, so it is full only if the
// watchdog has not read for hours.
func sendHeartbeat(heartbeats *os.File, heartbeat byte) error {
	conn, err := heartbeats.SyscallConn()
	if err != nil {
		return err
	}
	var failed error
	err = conn.Write(func(fd uintptr) (done bool) {
		_, failed = unix.Write(int(fd), []byte{heartbeat})
		return failed != unix.EINTR
	})
	return errors.Join(err, failed)
}

// RunWatchdog runs the watchdog in the process started by [StartWatchdog]. It returns nil when the server has
// exited, and a [*HungError] when it has killed the server.
func RunWatchdog(patience time.Duration) error {
	// These signals are meant for the server, but reach every process of a terminal or service.
	signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGABRT)
	var pipe unix.Stat_t
	if unix.Fstat(heartbeatFD, &pipe) != nil || pipe.Mode&unix.S_IFMT != unix.S_IFIFO || unix.SetNonblock(heartbeatFD, true) != nil {
		return errNotWatchdog
	}
	heartbeats := os.NewFile(heartbeatFD, "signs")
	defer heartbeats.Close()
	buf := make([]byte, 64)
	watched, missing := false, 0
	for {
		if err := heartbeats.SetReadDeadline(time.Now().Add(patience / maxMissedHeartbeats)); err != nil {
			return errNotWatchdog
		}
		n, err := heartbeats.Read(buf)
		switch {
		case n > 0:
			watched, missing = buf[n-1] == heartbeatArmed, 0
		case !errors.Is(err, os.ErrDeadlineExceeded):
			return nil
		case watched:
			missing++
		}
		if missing == maxMissedHeartbeats {
			if !isTraced(os.Getppid()) {
				return killServer(patience)
			}
			missing = 0
		}
	}
}

// isTraced reports whether a debugger is attached to a process, and may have stopped it.
func isTraced(pid int) bool {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	return err == nil && bytes.Contains(status, []byte("\nTracerPid:")) && !bytes.Contains(status, []byte("\nTracerPid:\t0\n"))
}

// stackDumpTimeout is how long the server gets to dump its goroutines.
const stackDumpTimeout = 500 * time.Millisecond

// killServer sends the server SIGABRT for a stack dump, and then SIGKILL.
func killServer(patience time.Duration) error {
	err := unix.PidfdSendSignal(serverPidFD, unix.SIGABRT, nil, 0)
	if err == nil {
		ended := []unix.PollFd{{Fd: serverPidFD, Events: unix.POLLIN}}
		if n, _ := unix.Poll(ended, int(stackDumpTimeout.Milliseconds())); n == 0 {
			err = unix.PidfdSendSignal(serverPidFD, unix.SIGKILL, nil, 0)
		}
	}
	if err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("kill unresponsive server: %w", err)
	}
	return &HungError{patience}
}
