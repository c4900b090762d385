//go:build long

package cluster_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
)

// Without rule H17: Every upload fails although two hosts have space. A fault that follows the
// leader makes the leadership flap. Setting a priority during an upgrade disables failover.
func TestFaultyLeaderHandsOver(t *testing.T) {
	simulate(t, func(t *simulation) {
		one := t.host("one", priority(9))
		one.awaitRole(cluster.Leads, time.Second)
		two := t.host("two")
		t.host("never", announcing(neverLeading))
		t.advance(2 * time.Second)
		one.setFault("disk full for a moment")
		t.advance(3 * time.Second)
		one.setFault("")
		one.keepsLeading()

		two.setFault("disk full")
		one.setFault("disk full")
		one.keepsLeading() // no host is better
		two.setFault("")
		two.awaitRole(cluster.Leads, 10*time.Second)
		for name, want := range map[string]string{"one": "host one cannot serve clients: disk full", "never": "never to lead", "": "disk full"} {
			if err := two.HandOver(t.Context(), name); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("handover to %q: %v, want %q", name, err, want)
			}
		}
		one.setFault("")
		two.keepsLeading()
	})
}

// keepsLeading checks that the host leads for an hour, in one term.
func (h *host) keepsLeading() {
	h.w.Helper()
	term := h.Status().Leader.Term
	h.w.advance(time.Hour)
	if s := h.Status(); s.Role != cluster.Leads || s.Leader.Term != term {
		h.w.Fatalf("%s led in term %d, and is now %+v", h.name, term, s)
	}
}

func TestFaultyLeaderStaysWhileNoElectionIsPossible(t *testing.T) {
	simulate(t, func(t *simulation) {
		one := t.host("one")
		one.awaitRole(cluster.Leads, time.Second)
		two := t.host("two")
		t.advance(2 * time.Second)
		one.partition()
		two.partition()
		one.setFault("disk full")
		one.keepsLeading()
	})
}

func TestFaultThatFollowsTheLeaderDoesNotFlap(t *testing.T) {
	simulate(t, func(t *simulation) {
		var hosts []*host
		for _, name := range []string{"one", "two"} {
			var leads atomic.Bool
			hosts = append(hosts, t.host(name, announcing(func(h *cluster.Host) {
				if leads.Load() {
					h.Fault = "uploads fill the disk"
				}
			}), func(c *cluster.Config) {
				c.Lead = func(ctx context.Context, t *cluster.Tenure) error {
					leads.Store(true)
					defer leads.Store(false)
					t.Serving(cluster.Service{})
					<-ctx.Done()
					return nil
				}
			}))
		}
		t.advance(time.Hour)
		if n := hosts[0].Status().TakeOvers + hosts[1].Status().TakeOvers; n < 3 || n > 20 {
			t.Errorf("%d takeovers in an hour", n)
		}
	})
}

func TestFallbackLeadsOnlyAsLongAsItMust(t *testing.T) {
	simulate(t, func(t *simulation) {
		far := t.host("far", announcing(asFallback))
		far.awaitRole(cluster.Leads, time.Second)
		near := t.host("near")
		near.awaitRole(cluster.Leads, 10*time.Second)

		near.setFault("disk full")
		far.awaitRole(cluster.Leads, 10*time.Second)
		near.setFault("")
		near.awaitRole(cluster.Leads, 15*time.Second)

		if err := near.HandOver(t.Context(), "far"); err != nil {
			t.Fatal(err)
		}
		far.awaitRole(cluster.Leads, time.Second)
		far.keepsLeading() // the operator's choice stands
	})
}

func TestFaultyLeaderDoesNotHandOverToAHostThatCannotReachIt(t *testing.T) {
	simulate(t, func(t *simulation) {
		one := t.host("one")
		one.awaitRole(cluster.Leads, time.Second)
		t.host("two", announcing(func(h *cluster.Host) { h.Unreachable = []string{"one"} }))
		one.setFault("disk full")
		one.keepsLeading()
	})
}
