package loadgen

import (
	"fmt"
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// ProcessorTime returns the CPU time that a process has used, or 0 if pid is 0.
func ProcessorTime(pid int) (time.Duration, error) {
	if pid == 0 {
		return 0, nil
	}
	// Build the clock id as clock_getcpuclockid does. The clock of any process can be read.
	const scheduled, maxPID = 2, 1 << 22
	var used unix.Timespec
	if pid < 0 || pid > maxPID || unix.ClockGettime(int32(^pid<<3|scheduled), &used) != nil {
		return 0, fmt.Errorf("no process %d on this host", pid)
	}
	return time.Duration(used.Nano()), nil
}

// setLowWaterMark makes reads wait until the given number of bytes is available.
func setLowWaterMark(nc net.Conn, bytes int) error {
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
