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

	"github.com/zeoraid/raidstorage/internal/backoff"
)

// Keep starts a watchdog process that kills this process if it hangs, and sends it heartbeats until ctx is
// done. keeper is the command that starts the watchdog. That program must call [Keeper] with the same
// timeout, patience.
//
// Keep calls works several times per timeout. works must return only if the process is responsive. Its
// result reports whether the watchdog should kill the process if it hangs from now on, which should be true
// while this host is the leader and another host could take over. Keep returns an error if the watchdog
// cannot be started or has exited.
func Keep(ctx context.Context, watchdog *exec.Cmd, patience time.Duration, works func() (watched bool)) error {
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
	heartbeats.Close() // or its end would not be noticed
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

// sendHeartbeat writes a sign, without a deadline: this process may sleep for longer than any at each step. The
// pipe has room for thousands, so that it is full only if nobody has read for hours.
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

// Keeper runs the watchdog in the process started by [Keep]. It returns nil when the server has exited, and
// a [*HungError] when it has killed the server.
func Keeper(patience time.Duration) error {
	// These are for the server, and reach all processes of a terminal, or of a service.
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

// isTraced tells whether a debugger has a process, which stops it for as long as somebody thinks.
func isTraced(pid int) bool {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	return err == nil && bytes.Contains(status, []byte("\nTracerPid:")) && !bytes.Contains(status, []byte("\nTracerPid:\t0\n"))
}

// stackDumpTimeout is how long a server has to write where its goroutines hang.
const stackDumpTimeout = 500 * time.Millisecond

// killServer ends the server.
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
