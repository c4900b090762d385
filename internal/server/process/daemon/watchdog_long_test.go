//go:build long

package daemon

import (
	"context"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// The watchdog runs for longer than its timeout, and exits with the server.
func TestWatchdogSparesAResponsiveServer(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	log := new(testutil.Buffer)
	heartbeats := 0
	withLease(2*time.Second, log).superviseWatchdog(ctx, cluster.Host{}, func() bool {
		if heartbeats++; heartbeats == 15 {
			cancel()
		}
		return true
	})
	if heartbeats != 15 || log.String() != "" {
		t.Errorf("%d heartbeats: %s", heartbeats, log)
	}
}
