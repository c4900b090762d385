//go:build !linux

package loadgen

import (
	"errors"
	"net"
	"time"
)

// ProcessorTime is known on Linux only.
func ProcessorTime(pid int) (time.Duration, error) {
	if pid == 0 {
		return 0, nil
	}
	return 0, errors.New("measuring the CPU time of a process is supported only on Linux")
}

// readSeldom saves time, where it can be had.
func readSeldom(net.Conn, int) error { return nil }
