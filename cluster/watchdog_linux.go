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
func Keep(ctx context.Context, keeper *exec.Cmd, patience time.Duration, works func() (watched bool)) error {
	signs, ours, err := os.Pipe()
	if err != nil {
		return err
	}
	defer ours.Close()
	defer signs.Close()
	fd, err := unix.PidfdOpen(os.Getpid(), 0)
	if err != nil {
		return fmt.Errorf("pidfd_open: %w", err)
	}
	self := os.NewFile(uintptr(fd), "pidfd")
	defer self.Close()
	keeper.ExtraFiles = []*os.File{signs, self}
	if err := keeper.Start(); err != nil {
		return err
	}
	signs.Close() // or its end would not be noticed
	for {
		sign := byte(signResting)
		if works() {
			sign = signWatched
		}
		err := give(ours, sign)
		if err != nil || backoff.Sleep(ctx, patience/keeperParts) != nil {
			keeper.Process.Kill()
			ended := keeper.Wait()
			if err == nil {
				return nil
			}
			return fmt.Errorf("watchdog exited: %w", errors.Join(err, ended))
		}
	}
}

// give writes a sign, without a deadline: this process may sleep for longer than any at each step. The
// pipe has room for thousands, so that it is full only if nobody has read for hours.
func give(signs *os.File, sign byte) error {
	conn, err := signs.SyscallConn()
	if err != nil {
		return err
	}
	var failed error
	err = conn.Write(func(fd uintptr) (done bool) {
		_, failed = unix.Write(int(fd), []byte{sign})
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
	if unix.Fstat(keeperSigns, &pipe) != nil || pipe.Mode&unix.S_IFMT != unix.S_IFIFO || unix.SetNonblock(keeperSigns, true) != nil {
		return errNoKeeper
	}
	signs := os.NewFile(keeperSigns, "signs")
	defer signs.Close()
	buf := make([]byte, 64)
	watched, missing := false, 0
	for {
		if err := signs.SetReadDeadline(time.Now().Add(patience / keeperParts)); err != nil {
			return errNoKeeper
		}
		n, err := signs.Read(buf)
		switch {
		case n > 0:
			watched, missing = buf[n-1] == signWatched, 0
		case !errors.Is(err, os.ErrDeadlineExceeded):
			return nil
		case watched:
			missing++
		}
		if missing == keeperParts {
			if !debugged(os.Getppid()) {
				return end(patience)
			}
			missing = 0
		}
	}
}

// debugged tells whether a debugger has a process, which stops it for as long as somebody thinks.
func debugged(pid int) bool {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	return err == nil && bytes.Contains(status, []byte("\nTracerPid:")) && !bytes.Contains(status, []byte("\nTracerPid:\t0\n"))
}

// toTell is how long a server has to write where its goroutines hang.
const toTell = 500 * time.Millisecond

// end ends the server.
func end(patience time.Duration) error {
	err := unix.PidfdSendSignal(keeperServer, unix.SIGABRT, nil, 0)
	if err == nil {
		ended := []unix.PollFd{{Fd: keeperServer, Events: unix.POLLIN}}
		if n, _ := unix.Poll(ended, int(toTell.Milliseconds())); n == 0 {
			err = unix.PidfdSendSignal(keeperServer, unix.SIGKILL, nil, 0)
		}
	}
	if err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("kill unresponsive server: %w", err)
	}
	return &HungError{patience}
}
