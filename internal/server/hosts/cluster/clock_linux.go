package cluster

import (
	"time"

	"golang.org/x/sys/unix"
)

// sinceBoot includes the time in which the machine was suspended, because leases expire then too.
func sinceBoot() time.Duration {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &now); err != nil {
		return time.Duration(time.Now().UnixNano()) // all supported kernels have this clock
	}
	return time.Duration(now.Nano())
}
