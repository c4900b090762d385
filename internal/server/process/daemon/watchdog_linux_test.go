package daemon

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// awaitWatchdog waits for a child process other than except that is a watchdog with the given
// timeout, and returns its pid.
func awaitWatchdog(ctx context.Context, t *testing.T, timeout time.Duration, except int) int {
	t.Helper()
	again := time.NewTicker(20 * time.Millisecond)
	defer again.Stop()
	for {
		lines, err := filepath.Glob("/proc/[0-9]*/cmdline")
		if err != nil {
			t.Fatal(err)
		}
		for _, path := range lines {
			line, _ := os.ReadFile(path) // the process may have exited
			status, _ := os.ReadFile(filepath.Join(filepath.Dir(path), "status"))
			if strings.HasSuffix(string(line), "\x00"+WatchdogCommand+"\x00"+timeout.String()+"\x00") &&
				strings.Contains(string(status), fmt.Sprintf("\nPPid:\t%d\n", os.Getpid())) {
				pid, err := strconv.Atoi(filepath.Base(filepath.Dir(path)))
				if err != nil {
					t.Fatal(err)
				}
				if pid != except {
					return pid
				}
			}
		}
		select {
		case <-again.C:
		case <-ctx.Done():
			t.Fatal("no watchdog was started")
		}
	}
}

func TestKilledWatchdogIsRestarted(t *testing.T) {
	t.Parallel()
	const lease = 2345 * time.Millisecond // distinguishes the watchdogs of this test
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	log := new(testutil.Buffer)
	var supervising sync.WaitGroup
	defer supervising.Wait()
	defer cancel()
	supervising.Go(func() {
		withLease(lease, log).superviseWatchdog(ctx, cluster.Host{}, func() bool { return true })
	})
	first := awaitWatchdog(ctx, t, lease, 0)
	if err := syscall.Kill(first, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	awaitWatchdog(ctx, t, lease, first)
	if n := strings.Count(log.String(), "watchdog process is not running"); n != 1 {
		t.Errorf("%d warnings: %s", n, log)
	}
}
