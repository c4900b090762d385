//go:build interop

package interop_test

import (
	"context"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"
)

// TestClusterWatchdogKillsASuspendedLeader suspends the leader. Directly connected clients notice only when
// its watchdog kills it.
func TestClusterWatchdogKillsASuspendedLeader(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	c := newCluster(ctx, t, "one", "two")
	for _, h := range c.hosts {
		h.start(ctx)
	}
	f := newClientGroup(ctx, t, c.addresses(), 2)
	f.startAll(ctx, t)
	c.awaitHealthy(ctx)
	f.moment(ctx, t, 25)
	stopped := c.leader(ctx)
	if err := stopped.raid.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	f.forget(t)
	select {
	case <-stopped.raid.Done():
	case <-ctx.Done():
		t.Fatal("the watchdog did not kill the suspended leader")
	}
	if said := stopped.raid.output(); !strings.Contains(said, "was unresponsive for 3s") {
		t.Errorf("the output does not report why the leader was killed: %s", said)
	}
	stopped.raid = nil
	f.allCommit(ctx, t, 3)
	t.Logf("host %s was stopped, and no client could commit for %v", stopped.name, f.longest.Round(10*time.Millisecond))
	stopped.start(ctx)
	c.awaitHealthy(ctx)
	f.stop(ctx, t, f.clients...)
	f.compare(ctx, t, f.clients...)
	for _, client := range f.clients {
		f.end(ctx, t, client)
	}
	f.files(ctx, t, c.stopAll(ctx)...)
}

// The failover takes less than a lease, because the leader's watchdog releases the leader lock.
func TestClusterReplacesADeadLeaderAtOnce(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	c := newCluster(ctx, t, "one", "two")
	text, err := os.ReadFile(c.conf)
	if err == nil {
		err = os.WriteFile(c.conf, []byte(strings.Replace(string(text), "<cluster>\n", "<cluster>\n  lease 1m\n", 1)), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, h := range c.hosts {
		h.start(ctx)
	}
	for range 2 { // the second failover goes to a restarted host
		c.awaitHealthy(ctx)
		killed := c.leader(ctx)
		killed.kill(ctx)
		soon, cancel := context.WithTimeout(ctx, 45*time.Second)
		c.leader(soon)
		cancel()
		killed.start(ctx)
	}
	c.awaitHealthy(ctx)
	c.stopAll(ctx)
}
