package loadgen

import (
	"fmt"
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// ProcessorTime returns what the process has used until now, 0 for the pid 0.
func ProcessorTime(pid int) (time.Duration, error) {
	if pid == 0 {
		return 0, nil
	}
	// As clock_getcpuclockid makes it: any process's clock may be read.
	const scheduled, maxPID = 2, 1 << 22
	var used unix.Timespec
	if pid < 0 || pid > maxPID || unix.ClockGettime(int32(^pid<<3|scheduled), &used) != nil {
		return 0, fmt.Errorf("no process %d on this host", pid)
	}
	return time.Duration(used.Nano()), nil
}

// readSeldom has reads wait until so many bytes are there.
func readSeldom(nc net.Conn, bytes int) error {
	s, ok := nc.(syscall.Conn)
	if !ok {
		return nil
	}
	raw, err := s.SyscallConn()
	if err != nil {
		return err
	}
	var failed error
	err = raw.Control(func(fd uintptr) {
		failed = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVLOWAT, bytes)
	})
	if err != nil {
		return err
	}
	return failed
}
