package daemon

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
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

func TestExternalEtcdIsAnObstacleOnlyIfItNeedsTheLeadersMember(t *testing.T) {
	const own, b, c, d, e = "http://127.0.0.1:1", "http://127.0.0.2:1", "http://127.0.0.3:1", "http://127.0.0.4:1", "http://127.0.0.5:1"
	for name, site := range map[string]struct {
		members, down []string
		isObstacle    bool
	}{
		"healthy":                  {members: []string{own, b, c}},
		"one endpoint":             {members: []string{own}},
		"its own member is down":   {members: []string{own, b, c}, down: []string{own}},
		"on other machines":        {members: []string{b, c, d}, down: []string{b}},
		"one of five is down":      {members: []string{own, b, c, d, e}, down: []string{b}},
		"one of three is down":     {members: []string{own, b, c}, down: []string{b}, isObstacle: true},
		"two of five are down":     {members: []string{own, b, c, d, e}, down: []string{b, c}, isObstacle: true},
		"URLs that end in slashes": {members: []string{own + "/", b + "/", c + "/"}, down: []string{b}, isObstacle: true},
	} {
		hosts := []config.Host{{Name: "one", Address: config.Address{Host: "127.0.0.1"}}}
		cfg := &config.Config{Cluster: &config.Cluster{Self: "one", Hosts: hosts, Etcd: config.Etcd{URLs: site.members}}}
		h := &host{name: "one", daemon: &daemon{Options: Options{Started: cfg}}}
		got := h.externalObstacle(site.down)
		if strings.Contains(got, "no majority without its member on host one") != site.isObstacle {
			t.Errorf("%s: the obstacle is %q", name, got)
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
