//go:build !linux

package cluster

import (
	"context"
	"errors"
	"os/exec"
	"time"
)

// Keep starts a watchdog process on Linux. On other systems it returns [errors.ErrUnsupported].
func Keep(context.Context, *exec.Cmd, time.Duration, func() bool) error { return errors.ErrUnsupported }

// Keeper runs the watchdog on Linux. On other systems it returns [errors.ErrUnsupported].
func Keeper(time.Duration) error { return errors.ErrUnsupported }
