package daemon

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/fileproc"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// TestMain makes the test binary a watchdog or file process when a test starts it as one.
func TestMain(m *testing.M) {
	if len(os.Args) == 2 && os.Args[1] == fileproc.Command {
		fileproc.Serve(CheckTask())
		return
	}
	if len(os.Args) != 3 || os.Args[1] != WatchdogCommand {
		testutil.RunWithLeakCheck(m)
	}
	if err := RunWatchdog(os.Args[2]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// withLease returns a cluster host that logs to log, as does its watchdog.
func withLease(lease time.Duration, log io.Writer) *daemon {
	cfg := &config.Config{Cluster: &config.Cluster{Lease: lease}}
	return &daemon{Options: Options{Started: cfg, Stderr: log}, logger: slog.New(slog.NewTextHandler(log, nil))}
}

// A watchdog that cannot start must not flood the log, and one that dies rarely is soon restarted.
func TestWatchdogRestartsBackOff(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		attempts, last, longest := 0, time.Now(), time.Duration(0)
		withLease(0, io.Discard).restartWatchdog(ctx, func() error {
			attempts++
			longest = max(longest, time.Since(last))
			if attempts == 30 {
				time.Sleep(24 * time.Hour) // this one works
			}
			if attempts == 31 {
				if away := time.Since(last); away > 2*time.Second {
					t.Errorf("a watchdog that ran for a day is back after %v", away)
				}
				cancel()
			}
			last = time.Now()
			return errors.New("no memory")
		})
		if attempts != 31 || longest != maxRestartDelay {
			t.Errorf("%d attempts, at most %v apart", attempts, longest)
		}
	})
}
