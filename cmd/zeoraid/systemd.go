package main

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
)

// Each sign of life during a start gives it so much more time.
const (
	startExtension = time.Minute
	startSign      = 10 * time.Second
)

// systemd tells the service manager how far the server is, if one has started it that wants to
// know. See sd_notify(3).
type systemd struct{ logger *slog.Logger }

// tell sends a message of one or more lines.
func (s systemd) tell(message string) {
	if _, err := daemon.SdNotify(false, message); err != nil {
		s.logger.Warn("cannot notify systemd", "message", message, "err", err)
	}
}

// starting gives the start as much time as it needs, until ready is called: a large file without
// an index is read whole. A start that does not go on ends by itself, see open-timeout.
func (s systemd) starting() (ready func()) {
	more := fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d\nSTATUS=Opening the storages", startExtension.Microseconds())
	s.tell(more)
	stop := make(chan struct{})
	var running sync.WaitGroup
	running.Go(func() {
		signs := time.NewTicker(startSign)
		defer signs.Stop()
		for {
			select {
			case <-signs.C:
				s.tell(more)
			case <-stop:
				return
			}
		}
	})
	return func() {
		close(stop)
		running.Wait()
	}
}

// watch tells the watchdog, if there is one, that the server works, until ctx ends. If check does
// not return there is no further sign, and the server is started again. check must not ask the
// storages: a disk that hangs is no reason to start again.
func (s systemd) watch(ctx context.Context, check func()) {
	interval, err := daemon.SdWatchdogEnabled(false)
	if err != nil {
		s.logger.Warn("systemd watchdog disabled", "err", err)
	}
	if interval <= 0 {
		return
	}
	signs := time.NewTicker(interval / 3)
	defer signs.Stop()
	for {
		check()
		s.tell(daemon.SdNotifyWatchdog)
		select {
		case <-signs.C:
		case <-ctx.Done():
			return
		}
	}
}

// reloading tells that the configuration is read again, until done is called.
func (s systemd) reloading() (done func()) {
	s.tell(daemon.SdNotifyReloading)
	return func() { s.tell(daemon.SdNotifyReady) }
}
