package cluster

import (
	"time"

	"golang.org/x/sys/unix"
)

// sinceBoot counts the time in which the machine slept, too: the seat's clock went on.
func sinceBoot() time.Duration {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &now); err != nil {
		return time.Duration(time.Now().UnixNano()) // no Linux of today is without it
	}
	return time.Duration(now.Nano())
}
