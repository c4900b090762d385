//go:build !linux

package cluster

import (
	"context"
	"errors"
	"os/exec"
	"time"
)

// StartWatchdog starts a watchdog process on Linux. On other systems it returns [errors.ErrUnsupported].
func StartWatchdog(context.Context, *exec.Cmd, time.Duration, func() bool) error {
	return errors.ErrUnsupported
}

// RunWatchdog runs the watchdog on Linux. On other systems it returns [errors.ErrUnsupported].
func RunWatchdog(time.Duration) error { return errors.ErrUnsupported }
