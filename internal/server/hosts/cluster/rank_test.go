package cluster_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
)

// announcing modifies what a host announces, from its start.
func announcing(change func(*cluster.Host)) func(*cluster.Config) {
	return func(c *cluster.Config) {
		host := c.Host
		c.Host = func() cluster.Host {
			h := host()
			change(&h)
			return h
		}
	}
}

func priority(n int) func(*cluster.Config) {
	return announcing(func(h *cluster.Host) { h.Priority = n })
}

func asFallback(h *cluster.Host) { h.Fallback = true }

// asReadOnly announces what version 0.8.0 does.
func asReadOnly(h *cluster.Host) { h.Checks = `{"read_only":true}` }

func neverLeading(h *cluster.Host) { h.NeverLeads = true }

func (h *host) setFault(fault string) { h.set(func(h *host) { h.about.Fault = fault }) }

// A host that hears of a vacancy and then of the winner must wait its turn in the next election too.
func TestLosingAnElectionGivesNoHeadStartInTheNext(t *testing.T) {
	slow := func(name string, d time.Duration) func(string) clustertest.Fault {
		return func(call string) (f clustertest.Fault) {
			if call == name {
				f.Delay = d
			}
			return f
		}
	}
	simulate(t, func(t *simulation) {
		first := t.host("first")
		first.awaitRole(cluster.Leads, time.Second)
		high, plain, fallback := t.host("high", priority(2)), t.host("plain"), t.host("fallback", announcing(asFallback))
		t.advance(time.Minute)
		high.lock.On(slow("Take", 50*time.Millisecond))
		fallback.lock.On(slow("Last", 100*time.Millisecond))
		first.crash()
		high.awaitRole(cluster.Leads, lease+time.Second)
		t.advance(time.Minute)

		fallback.lock.On(nil)
		plain.lock.On(slow("Take", 50*time.Millisecond))
		high.crash()
		plain.awaitRole(cluster.Leads, lease+time.Second)
	})
}

func TestFailoverFollowsTheRanking(t *testing.T) {
	simulate(t, func(t *simulation) {
		first := t.host("first")
		first.awaitRole(cluster.Leads, time.Second)
		never := t.host("never", priority(99), announcing(neverLeading))
		faulty := t.host("faulty", priority(99), announcing(func(h *cluster.Host) { h.Fault = "disk full" }))
		fallback := t.host("fallback", announcing(asFallback))
		plain, low, high := t.host("plain"), t.host("low", priority(2)), t.host("high", priority(3))
		t.advance(time.Minute)
		if s := first.Status(); s.Role != cluster.Leads || s.TakeOvers != 1 {
			t.Fatalf("a higher priority displaced the leader: %+v", s)
		}
		leader := first
		for _, next := range []*host{high, low, plain, fallback, faulty} {
			leader.crash()
			next.awaitRole(cluster.Leads, lease+time.Second)
			t.advance(time.Minute)
			leader = next
		}
		leader.crash()
		t.advance(time.Minute)
		if s := never.Status(); s.Role != cluster.NoLeader || !strings.Contains(s.Reason, "configured never to lead") {
			t.Fatalf("%+v", s)
		}
		never.Force()
		never.awaitRole(cluster.Leads, 2*time.Second)
	})
}

func TestReadOnlyHostLeadsOnlyWhileNoOtherCan(t *testing.T) {
	simulate(t, func(t *simulation) {
		first := t.host("first")
		first.awaitRole(cluster.Leads, time.Second)
		reachesMore := announcing(func(h *cluster.Host) { h.Reaches = []string{"main/one", "main/two", "main/three"} })
		reports := t.host("reports", priority(99), announcing(asReadOnly), reachesMore)
		fallback := t.host("fallback", announcing(asFallback))
		t.advance(time.Minute)
		if err := first.HandOver(t.Context(), "reports"); err == nil || !strings.Contains(err.Error(), "read-only") {
			t.Fatalf("the switchover to a read-only host returns %v", err)
		}
		first.crash()
		fallback.awaitRole(cluster.Leads, lease+time.Second)
		fallback.setFault("disk full") // small transactions still commit
		t.advance(time.Hour)
		if n := reports.Status().TakeOvers; n != 0 {
			t.Fatalf("the read-only host has led %d times", n)
		}
		fallback.crash()
		reports.awaitRole(cluster.Leads, lease+time.Second)
		onlyInFile := announcing(func(h *cluster.Host) { h.Checks = `{"read_only":true,"still_writable":true}` })
		t.host("returned", announcing(asFallback), onlyInFile).awaitRole(cluster.Leads, 10*time.Second)
	})
}

func TestReadOnlyLeaderDoesNotHandOverToAHostThatItCannotReach(t *testing.T) {
	simulate(t, func(t *simulation) {
		cutOff := announcing(func(h *cluster.Host) { h.Reaches, h.Unreachable = []string{"main/reports"}, []string{"killed"} })
		reports := t.host("reports", announcing(asReadOnly), cutOff)
		reports.awaitRole(cluster.Leads, time.Second)
		killed := t.host("killed", announcing(func(h *cluster.Host) { h.Reaches = nil }))
		t.advance(time.Minute)
		if n := killed.Status().TakeOvers; n != 0 {
			t.Errorf("the unreachable host has led %d times", n)
		}
	})
}

func TestStartDelayLetsThePreferredHostWin(t *testing.T) {
	simulate(t, func(t *simulation) {
		t.host("one", func(c *cluster.Config) { c.StartDelay = 3 * time.Second })
		t.advance(time.Second)
		t.host("two", priority(2)).awaitRole(cluster.Leads, time.Second)
	})
}

func TestFaultyLeaderThatCannotStopReleasesTheLock(t *testing.T) {
	simulate(t, func(t *simulation) {
		one := t.host("one")
		one.set(func(h *host) { h.grace = 10 * time.Minute })
		one.awaitRole(cluster.Leads, time.Second)
		two := t.host("two")
		one.setFault("the disk does not respond")
		two.awaitRole(cluster.Leads, time.Minute)
		t.advance(2 * time.Second)
		two.crash()
		t.advance(2 * lease)
		if s := one.Status(); s.Role != cluster.NoLeader || !strings.Contains(s.Reason, "still hangs") {
			t.Errorf("%+v", s)
		}
		one.set(func(h *host) { h.grace = 0 })
		one.awaitRole(cluster.Leads, 11*time.Minute)
	})
}

// failingUntil makes a host's takeovers fail, after two seconds each, until fixed is set.
func failingUntil(fixed *atomic.Bool) func(*cluster.Config) {
	return func(c *cluster.Config) {
		lead := c.Lead
		c.Lead = func(ctx context.Context, t *cluster.Tenure) error {
			if fixed.Load() {
				return lead(ctx, t)
			}
			<-time.After(2 * time.Second)
			return errors.New("backend b is unreachable")
		}
	}
}

func TestEveryHostAlwaysReportsWhyThereIsNoLeader(t *testing.T) {
	simulate(t, func(t *simulation) {
		var fixed atomic.Bool
		hosts := []*host{t.host("one", failingUntil(&fixed)), t.host("two", failingUntil(&fixed)), t.host("never", announcing(neverLeading))}
		t.advance(4 * time.Second)
		for range 2000 {
			t.advance(70 * time.Millisecond)
			for _, h := range hosts {
				if s := h.Status(); !strings.Contains(s.Reason, "could not lead: backend b is unreachable") {
					t.Fatalf("%s: %s: %q", h.name, s.Role, s.Reason)
				}
			}
		}
		fixed.Store(true)
		t.advance(time.Minute)
		for _, h := range hosts {
			if s := h.Status(); s.Reason != "" {
				t.Errorf("%s, with a leader: %q", h.name, s.Reason)
			}
		}
	})
}

func TestStatusReportsALockThatCannotBeAcquired(t *testing.T) {
	simulate(t, func(t *simulation) {
		one := t.host("one", func(c *cluster.Config) {
			c.Election.(slowLock).On(func(call string) clustertest.Fault { return clustertest.Fault{Fails: call == "Take"} })
		})
		for range 50 {
			t.advance(130 * time.Millisecond)
			if s := one.Status(); !strings.Contains(s.Reason, "cannot acquire the leader lock") {
				t.Fatalf("%+v", s)
			}
		}
	})
}

func TestArrivingHostEndsTheElectionBackoff(t *testing.T) {
	simulate(t, func(t *simulation) {
		var fixed atomic.Bool
		one := t.host("one", failingUntil(&fixed))
		t.advance(5 * time.Minute)
		one.awaitRole(cluster.TakingOver, time.Minute)
		one.awaitRole(cluster.NoLeader, time.Minute)
		fixed.Store(true)
		t.host("never", announcing(neverLeading))
		one.awaitRole(cluster.Leads, 2*time.Second)
	})
}

func TestAnotherLeaderEndsTheElectionBackoff(t *testing.T) {
	simulate(t, func(t *simulation) {
		var fixed atomic.Bool
		one := t.host("one", failingUntil(&fixed))
		t.advance(5 * time.Minute)
		two := t.host("two", func(c *cluster.Config) { c.StartDelay = 5 * time.Second }) // its arrival restarts the backoff
		two.awaitRole(cluster.Leads, 10*time.Second)
		fixed.Store(true)
		t.advance(lease)
		two.crash()
		one.awaitRole(cluster.Leads, 2*lease)
	})
}

func TestDelayedForceLapsesWhenALaterTermServed(t *testing.T) {
	simulate(t, func(t *simulation) {
		one := t.host("one")
		one.awaitRole(cluster.Leads, time.Second)
		two, three := t.host("two", priority(2)), t.host("three")
		t.advance(2 * time.Second)
		one.crash()
		two.awaitRole(cluster.Leads, 2*lease)
		t.advance(2 * time.Second)
		three.ForceAfter(1)
		two.crash()
		three.awaitRole(cluster.Leads, 2*lease)
		three.set(func(h *host) {
			if h.forced > 0 {
				t.Error("the commits of term 2 would be discarded")
			}
		})
	})
}
