package daemon

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"os/signal"
	"sync"
	"syscall"
)

// ErrHangup reports that the server has shut down because of SIGHUP, and should be restarted.
var ErrHangup = errors.New("restarted by SIGHUP")

// handleSignals handles signals as runzeo does, until stop is called. SIGTERM and SIGINT are left
// to the caller.
//
//   - SIGHUP cancels the returned context with the cause ErrHangup.
//   - SIGUSR2 calls reopenLog, also during startup: logrotate does not wait for that.
//   - SIGXFSZ and SIGPIPE are ignored, so that only the write that caused them fails.
func handleSignals(ctx context.Context, logger *slog.Logger, reopenLog func()) (_ context.Context, stop func()) {
	signal.Ignore(syscall.SIGXFSZ, syscall.SIGPIPE)
	ctx, cancel := context.WithCancelCause(ctx)
	hangup, reopen := make(chan os.Signal, 1), make(chan os.Signal, 1)
	if !signal.Ignored(syscall.SIGHUP) { // respect nohup
		signal.Notify(hangup, syscall.SIGHUP)
	}
	signal.Notify(reopen, syscall.SIGUSR2)
	var running sync.WaitGroup
	stopped := make(chan struct{})
	running.Go(func() {
		for {
			select {
			case <-hangup: // keep handling it: a closing terminal sends two
				if ctx.Err() == nil { // os/signal does not report the sender
					logger.Info("audit", "action", "restart", "from", "SIGHUP", "outcome", "started")
				}
				cancel(ErrHangup)
			case <-reopen:
				reopenLog()
			case <-stopped:
				return
			}
		}
	})
	return ctx, func() {
		signal.Stop(hangup)
		signal.Stop(reopen)
		close(stopped)
		running.Wait()
		cancel(nil)
	}
}
