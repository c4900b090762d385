//go:build !linux

package loadgen

import (
	"errors"
	"net"
	"time"
)

// ProcessorTime is supported only on Linux.
func ProcessorTime(pid int) (time.Duration, error) {
	if pid == 0 {
		return 0, nil
	}
	return 0, errors.New("measuring the CPU time of a process is supported only on Linux")
}

// setLowWaterMark does nothing: it is an optimization for Linux.
func setLowWaterMark(net.Conn, int) error { return nil }
