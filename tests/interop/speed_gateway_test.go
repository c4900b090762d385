//go:build interop && compare

package interop_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/reports/loadgen"
)

// TestSpeedOfAStandby compares loads and commits at a standby with those at the leader.
func TestSpeedOfAStandby(t *testing.T) {
	ctx := t.Context()
	c, hosts := newServingCluster(ctx, t)
	defer c.stopAll(ctx)
	at := func(h *clusterHost) loadgen.Target { // the CPU time is always the leader's
		return loadgen.Target{Address: h.zeo, Storage: "1", PID: hosts[0].raid.Pid()}
	}
	objects, err := loadgen.Populate(ctx, at(hosts[0]), 10000, 500)
	if err != nil {
		t.Fatal(err)
	}
	for _, w := range []struct {
		name string
		loadgen.Work
	}{
		{"loads, 1 client", loadgen.Work{Connections: 1, InFlight: 1}},
		{"commits, 1 client", loadgen.Work{Connections: 1, InFlight: 1, Writes: 3}},
		{"commits, 32 clients", loadgen.Work{Connections: 32, InFlight: 1, Writes: 3}},
	} {
		w.RecordBytes, w.Duration = 500, time.Second
		var results [2][]loadgen.Result
		for i := range 6 {
			r, err := loadgen.Run(ctx, at(hosts[i%2]), objects, w.Work)
			if err != nil {
				t.Fatal(err)
			}
			results[i%2] = append(results[i%2], r)
		}
		var median [2]loadgen.Result
		for i, where := range []string{"leader", "standby"} {
			slices.SortFunc(results[i], func(a, b loadgen.Result) int { return int(a.P50 - b.P50) })
			r := results[i][1]
			median[i] = r
			t.Logf("%s at the %s: median %v, %.0f a second, %v of the leader's CPU time each", w.name, where, r.P50, r.PerSecond(), r.ServerCPU/time.Duration(r.Operations))
		}
		t.Logf("%s: a standby takes %.2f times as long", w.name, float64(median[1].P50)/float64(median[0].P50))
	}
}

// TestSpeedOfFailover measures how long commits pause for Python clients of the hosts that stay, and
// counts the errors that they see.
func TestSpeedOfFailover(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	c, hosts := newServingCluster(ctx, t)
	defer c.stopAll(ctx)
	home := hosts[2] // never killed
	f := newClientGroup(ctx, t, home.zeo, 3)
	f.think = 5 * time.Millisecond
	f.startAll(ctx, t)
	pauses := make(map[string][]time.Duration)
	measure := func(kind string, fault func()) {
		f.allCommit(ctx, t, 20)
		f.forget(t)
		fault()
		f.listen(t)
		f.allCommit(ctx, t, 20)
		pauses[kind] = append(pauses[kind], f.longest.Round(time.Millisecond))
	}
	for round := range 4 {
		leader, next := c.serving(ctx)[0], hosts[round%2]
		if next == leader {
			next = hosts[1-round%2]
		}
		measure("switchover", func() {
			if code, text := leader.adminCommand(ctx, "switchover", next.name); code != 0 {
				t.Fatalf("switchover: %d, %s", code, text)
			}
		})
		c.serving(ctx)
		measure("kill -9", func() { next.kill(ctx) })
		next.start(ctx)
	}
	f.stop(ctx, t, f.clients...)
	for _, client := range f.clients {
		f.end(ctx, t, client)
		t.Logf("%s: %d commits, errors: %v", client.name, client.account.Acked, client.account.Failures)
	}
	for kind, all := range pauses {
		slices.Sort(all)
		t.Logf("%s: commits paused for %v", kind, all)
	}
}
