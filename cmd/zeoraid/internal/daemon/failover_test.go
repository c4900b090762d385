package daemon

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/hosts/cluster"
)

func TestMissingMajorityIsExplained(t *testing.T) {
	for want, change := range map[string]func(*electorate){
		"":                          func(*electorate) {},
		"host three is down":        func(e *electorate) { e.running = e.running[:2] },
		"host three has a fault":    func(e *electorate) { e.running[2].Fault = "disk full" },
		"host two does not vote":    func(e *electorate) { delete(e.voters, "two") },
		"cannot reach each other":   func(e *electorate) { e.voters["two"] = []string{"two"} },
		"each other's cluster port": func(e *electorate) { e.running[2].Unreachable = []string{"two"} },
		"longer than the supported": func(e *electorate) { e.running[1].Latency["three"] = 400 * time.Millisecond },
		"add a witness":             func(e *electorate) { e.configured = e.configured[:2] },
	} {
		e := electorate{
			configured: []string{"one", "two", "three"}, leader: "one", voters: map[string][]string{"two": {"two", "three"}, "three": {"two", "three"}},
			running: []cluster.Host{{Name: "one"}, {Name: "two", Latency: map[string]time.Duration{"three": 300 * time.Millisecond}}, {Name: "three"}},
		}
		change(&e)
		if got := e.obstacle(e.running[1]); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// Without rule J12: Each request of a failover crosses the link to a distant witness twice.
func TestNearSuccessorLeadsRaft(t *testing.T) {
	st := cluster.Status{Role: cluster.StandsBy, Leader: cluster.Leader{Host: cluster.Host{Name: "leader"}}, Hosts: []cluster.Host{
		{Name: "far", Latency: map[string]time.Duration{"leader": time.Second}}, {Name: "faulty", Fault: "disk full"}, {Name: "leader"},
		{Name: "plain"}, {Name: "preferred", Priority: 2}, {Name: "witness", NeverLeads: true},
	}}
	if got, want := raftLeaders(st), []string{"preferred", "plain", "leader", "witness"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestJitterAndLostProbesDoNotChangeALink(t *testing.T) {
	const ms = time.Millisecond
	l := link{}.with(301 * ms).with(305 * ms).with(303 * ms)
	for _, took := range []time.Duration{noAnswer, noAnswer, 314 * ms, 900 * ms, 290 * ms, noAnswer, noAnswer} {
		if l = l.with(took); l.latency != 300*ms {
			t.Fatalf("after a probe of %v, the latency is %v", took, l.latency)
		}
	}
	if l = l.with(noAnswer); l.latency != noAnswer || l.with(ms).latency != 0 {
		t.Errorf("a dead link has %v, and %v after its repair", l.latency, l.with(ms).latency)
	}
}

func TestBrokenLinkDoesNotExcuseAnEarlierFault(t *testing.T) {
	h := &host{name: "one"}
	h.exports.current.Store(new(exportSet))
	two := cluster.Host{Name: "two", Run: "run", Lends: []string{"blog/two", "shop/two"}}
	proven := time.Now().Add(-time.Minute)
	h.faults.began.Store("blog/two", proven.Add(-time.Second))
	for _, took := range []time.Duration{time.Millisecond, noAnswer} {
		h.links.byHost = map[string]link{"two": link{proven: proven}.with(took)}
		for backend, want := range map[string]bool{"blog/two": false, "shop/two": took == noAnswer} {
			if got := h.access(prospect{Host: two}, backend, []cluster.Host{two}).Unobserved; got != want {
				t.Errorf("after a probe of %v, backend %s may be intact: %v, want %v", took, backend, got, want)
			}
		}
	}
}
