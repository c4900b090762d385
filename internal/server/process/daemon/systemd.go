package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	sd "github.com/coreos/go-systemd/v22/daemon"

	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/logwriter"
	"github.com/zeoraid/raidstorage/internal/disk/rescue"
)

// During startup, the server asks for startupExtension more time at every startupHeartbeat.
const (
	startupExtension = time.Minute
	startupHeartbeat = 10 * time.Second
)

// closeExtension is the time that the server asks for while it closes for a restore, or saves a deleted file.
// It is the unit's TimeoutStopSec.
const closeExtension = 3 * time.Minute

// statusStandby is what systemctl shows for a host that is not the leader.
const statusStandby = "Standing by"

// systemd reports the state of the process to its service manager, if it has one. See sd_notify(3).
// The zero value reports nothing.
type systemd struct {
	logger *slog.Logger
	queue  *logwriter.Writer // a busy manager must neither stop the server nor miss its readiness
}

func newSystemd(logger *slog.Logger) systemd {
	return systemd{logger, logwriter.New(notifySocket{logger})}
}

// notifySocket sends each write as a notification. It blocks while the manager's socket is full.
type notifySocket struct{ logger *slog.Logger }

func (n notifySocket) Write(message []byte) (int, error) {
	_, err := sd.SdNotify(false, string(message))
	if err != nil {
		n.logger.Warn("cannot notify systemd", "message", string(message), "err", err)
	}
	return len(message), err
}

// NotifyReady reports readiness to systemd, for a service that does not use [Run].
func NotifyReady(logger *slog.Logger) { newSystemd(logger).notify(sd.SdNotifyReady) }

func (s systemd) notify(message string) {
	if s.queue != nil {
		fmt.Fprint(s.queue, message)
	}
}

func (s systemd) ready(status string) { s.notify(sd.SdNotifyReady + "\nSTATUS=" + status) }

func (s systemd) status(status string) { s.notify("STATUS=" + status) }

// stopping reports the shutdown that ctx has begun. systemd would kill a server that reported it and kept running.
func (s systemd) stopping(ctx context.Context) {
	if reopens(ctx) {
		s.notify(fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d\nSTATUS=Closing for a restore", closeExtension.Microseconds()))
	} else {
		s.notify(sd.SdNotifyStopping + "\nSTATUS=Stopping")
	}
}

// reloading reports that a reload is in progress until done is called.
func (s systemd) reloading() (done func()) {
	s.notify(sd.SdNotifyReloading)
	return func() { s.notify(sd.SdNotifyReady) }
}

// extendStartup keeps extending the start timeout until done is called, because a large file without
// an index must be read in full. A start that makes no progress is bounded by open-timeout.
func (s systemd) extendStartup() (done func()) {
	message := fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d\nSTATUS=Opening the storages", startupExtension.Microseconds())
	s.notify(message)
	return background.Go(context.Background(), func(ctx context.Context) {
		for backoff.Sleep(ctx, startupHeartbeat) == nil {
			s.notify(message)
		}
	})
}

// extendWhileSaving returns the logger for the storages. Each time that one has saved more of a deleted file,
// it extends systemd's timeouts, because a kill would destroy the rest (rule O8).
func (s systemd) extendWhileSaving() *slog.Logger {
	return rescue.OnProgress(s.logger, func() { s.notify(fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d", closeExtension.Microseconds())) })
}

// feedWatchdog sends heartbeats to systemd's watchdog, if it is enabled, until ctx is done. If check
// blocks, the heartbeats stop and systemd restarts the server. check must not call a storage: a hung
// disk is no reason for a restart.
func (s systemd) feedWatchdog(ctx context.Context, check func()) {
	timeout, err := sd.SdWatchdogEnabled(false)
	if err != nil {
		s.logger.Warn("systemd watchdog disabled", "err", err)
	}
	if timeout <= 0 {
		return
	}
	poll(ctx, timeout/3, func() {
		check()
		s.notify(sd.SdNotifyWatchdog)
	})
}
