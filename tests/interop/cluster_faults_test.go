//go:build interop

package interop_test

import (
	"context"
	"regexp"
	"strings"
	"syscall"
	"time"
)

// clusterFault is one kind of fault in a cluster.
type clusterFault struct {
	kind string
	// promised is the longest commit outage to expect on idle machines.
	promised time.Duration
	// hangs means that clients of that host notice nothing until the fault is over, unless they
	// use the failover proxy.
	hangs bool
	// begin injects the fault, and returns a function that clears it.
	begin func(ctx context.Context, c *chaos, leader *clusterHost) (end func())
}

// clusterFaults returns all kinds of faults. Every run includes the first usualFaults.
func clusterFaults() []clusterFault {
	const s = time.Second
	return []clusterFault{
		{"killed", 3 * s, false, killed},
		{"shut down", 2 * s, false, shutDown},
		{"switchover", 2 * s, false, handedOver},
		{"stopped for a while", 6 * s, true, stopped},
		{"cut off from etcd", 6 * s, false, withoutEtcd},
		{"cut off from backends", 10 * s, false, withoutBackends},
		{"lost with its backend", 9 * s, true, lost},
		{"etcd loses a server", s, false, fewerEtcds},
		{"stopped permanently", 6 * s, true, stoppedPermanently},
		{"isolated", 9 * s, true, leaderIsolated},
		{"another host is cut off", 4 * s, false, standbyIsolated},
		{"another host is stopped", 4 * s, true, otherStopped},
		{"etcd is out", s, false, noEtcd},
	}
}

const usualFaults = 8

func killed(ctx context.Context, _ *chaos, leader *clusterHost) func() {
	leader.kill(ctx)
	return func() { leader.start(ctx) }
}

func shutDown(ctx context.Context, c *chaos, leader *clusterHost) func() {
	(&raid{process: leader.raid}).stop(ctx, c.t)
	leader.raid = nil
	return func() { leader.start(ctx) }
}

func handedOver(ctx context.Context, c *chaos, leader *clusterHost) func() {
	next := c.another(leader)
	if code, text := leader.adminCommand(ctx, "switchover", next.name); code != 0 {
		c.t.Errorf("lead %s: %d, %s", next.name, code, text)
	}
	return func() {}
}

func stopped(_ context.Context, _ *chaos, leader *clusterHost) func() {
	leader.signal(syscall.SIGSTOP)
	leader.away = true
	return func() {
		leader.signal(syscall.SIGCONT)
		leader.away = false
	}
}

func stoppedPermanently(ctx context.Context, _ *chaos, leader *clusterHost) func() {
	leader.signal(syscall.SIGSTOP)
	leader.away = true
	return func() {
		leader.kill(ctx)
		leader.away = false
		leader.start(ctx)
	}
}

func withoutEtcd(ctx context.Context, c *chaos, leader *clusterHost) func() {
	join := c.cut(func(from, to string) bool { return from == leader.name && strings.HasPrefix(to, "ETCD") })
	leader.away = true
	next := c.leader(ctx) // the old leader leads until the failover
	return func() {
		join()
		leader.away = false
		c.t.Logf("host %s has taken over", next.name)
	}
}

func withoutBackends(_ context.Context, c *chaos, leader *clusterHost) func() {
	return c.cut(func(from, to string) bool { return from == leader.name && !strings.HasPrefix(to, "ETCD") })
}

func leaderIsolated(_ context.Context, c *chaos, leader *clusterHost) func() {
	join := c.isolate(leader)
	leader.away = true
	return func() {
		join()
		leader.away = false
	}
}

// lost removes a host as a power failure does, without closing its connections.
func lost(ctx context.Context, c *chaos, leader *clusterHost) func() {
	join := c.isolate(leader)
	leader.kill(ctx)
	return func() {
		join()
		leader.start(ctx)
	}
}

func standbyIsolated(ctx context.Context, c *chaos, leader *clusterHost) func() {
	return leaderIsolated(ctx, c, c.another(leader))
}

func otherStopped(ctx context.Context, c *chaos, leader *clusterHost) func() {
	return stopped(ctx, c, c.another(leader))
}

func fewerEtcds(ctx context.Context, c *chaos, _ *clusterHost) func() {
	c.killEtcd(ctx, c.etcds[c.random.IntN(len(c.etcds))])
	return func() { c.startEtcd(ctx) }
}

// noEtcd stops all etcd servers for longer than a lease.
func noEtcd(ctx context.Context, c *chaos, leader *clusterHost) func() {
	c.killEtcd(ctx, c.etcds...)
	over := regexp.MustCompile(`lease +0s left`)
	c.await(ctx, "the lease to end", func(h *clusterHost, _ int, _ string) bool {
		if h != leader {
			return false
		}
		_, text := h.adminCommand(ctx, "details")
		return over.MatchString(text)
	})
	return func() { c.startEtcd(ctx) }
}
