//go:build interop

package interop_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// chaos is a cluster under fault injection, with ZEO 6 and ZEO 5 clients that commit and read, each
// with a persistent cache. Half of the clients use a failover proxy, with or without a cache, and
// the others list one host or all of them.
type chaos struct {
	*clusterRig
	random *rand.Rand
	family *clientGroup
	alert  []*groupClient             // clients that leave a hung leader: through the proxy, or as a zeoraid.client
	mobile []*groupClient             // clients that can change the host
	stood  map[string][]time.Duration // commit outages by kind of fault
}

// faultTimeout is the timeout for one fault and the recovery from it.
const faultTimeout = 2 * time.Minute

// TestClusterUnderFaults injects each fault of clusterFaults in turn into a cluster of two or three
// hosts. The cluster must recover without an operator each time. No acknowledged commit may be
// lost, the replicas must be equal, and the clients' caches must be correct.
func TestClusterUnderFaults(t *testing.T) {
	t.Parallel()
	rounds, all := seeded.Env(t, "RAIDSTORAGE_FAULTS")
	kinds, writers, readers, think := clusterFaults(), 8, 8, time.Second // light enough for several runs on one machine
	if !all {
		rounds, kinds, writers, readers, think = 1, kinds[:usualFaults], 4, 2, 20*time.Millisecond
	}
	chosen := regexp.MustCompile(os.Getenv("RAIDSTORAGE_FAULT"))
	kinds = slices.DeleteFunc(kinds, func(f clusterFault) bool { return !chosen.MatchString(f.kind) })
	ctx, cancel := context.WithTimeout(t.Context(), time.Duration(2+int(rounds)*len(kinds))*faultTimeout)
	defer cancel()
	c := newChaos(ctx, t, writers, readers, think)
	f := c.family
	for range rounds {
		c.random.Shuffle(len(kinds), func(i, j int) { kinds[i], kinds[j] = kinds[j], kinds[i] })
		for _, fault := range kinds {
			c.act(ctx, fault)
		}
	}
	f.stop(ctx, t, f.clients...)
	f.compare(ctx, t, f.clients...)
	for _, client := range f.clients {
		f.end(ctx, t, client)
	}
	f.files(ctx, t, c.stopAll(ctx)...)
	t.Log(c.report())
}

func newChaos(ctx context.Context, t *testing.T, writers, readers int, think time.Duration) *chaos {
	t.Helper()
	seed := seeded.Seed(t)
	c := &chaos{random: rand.New(rand.NewPCG(seed, 3)), stood: make(map[string][]time.Duration)}
	c.clusterRig = newClusterOf(ctx, t, 3, true, []string{"one", "two", "three"}[:2+c.random.IntN(2)]...)
	var servers []string
	for _, h := range c.hosts {
		h.start(ctx)
		servers = append(servers, c.wire("door", h.name, h.zeo))
	}
	c.leader(ctx)
	_, door := startFailoverProxy(ctx, t, c.program, servers)
	_, caching := startFailoverProxy(ctx, t, c.program, servers, "-cache-size", "16MB")
	c.family = newSeededClientGroup(ctx, t, c.addresses(), writers+readers, seed)
	c.family.think = think
	c.family.mixClients()
	for i, client := range c.family.clients {
		client.reads = i >= writers
		if i%4 > 1 {
			client.python = interpreter(t, "RAIDSTORAGE_PYTHON5")
		}
		if (i+i/4)%2 == 1 {
			client.address = []string{door, caching, caching}[i%3]
		} else if i%5 == 0 { // it stays with one host, and waits while that is away
			client.address = c.hosts[i/5%len(c.hosts)].zeo
			continue
		}
		c.mobile = append(c.mobile, client)
		if client.address == door || client.address == caching || client.ahead {
			c.alert = append(c.alert, client)
		}
	}
	c.family.startAll(ctx, t)
	c.awaitHealthy(ctx)
	return c
}

// act injects a fault, clears it, and waits until the cluster has recovered.
func (c *chaos) act(ctx context.Context, fault clusterFault) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(ctx, faultTimeout)
	defer cancel()
	f, leader := c.family, c.leader(ctx)
	f.moment(ctx, c.t, 25)
	f.forget(c.t)
	c.t.Logf("%s leads: %s", leader.name, fault.kind)
	end := fault.begin(ctx, c, leader)
	notice := c.mobile
	if fault.hangs {
		notice = c.alert
	}
	f.listen(c.t) // earlier commits do not count
	f.awaitCommitsOf(ctx, c.t, 3, notice...)
	end()
	ended := time.Now()
	f.allCommit(ctx, c.t, 3)
	c.awaitHealthy(ctx)
	f.listen(c.t)
	c.stood[fault.kind] = append(c.stood[fault.kind], f.longest)
	c.t.Logf("no commit for %.1f s, and whole again %.1f s after the fault was over", f.longest.Seconds(), time.Since(ended).Seconds())
}

// report returns a table of the commit outages for each kind of fault.
func (c *chaos) report() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%-24s %5s %7s %7s %7s\n", "no commit, in seconds", "times", "median", "longest", "promise")
	for _, fault := range clusterFaults() {
		stood := c.stood[fault.kind]
		if len(stood) == 0 {
			continue
		}
		slices.Sort(stood)
		fmt.Fprintf(&b, "%-24s %5d %7.1f %7.1f %7.0f\n", fault.kind, len(stood), stood[len(stood)/2].Seconds(), stood[len(stood)-1].Seconds(), fault.promised.Seconds())
	}
	return b.String()
}

// another returns a random host other than the given one.
func (c *chaos) another(than *clusterHost) *clusterHost {
	others := slices.DeleteFunc(slices.Clone(c.hosts), func(h *clusterHost) bool { return h == than })
	return others[c.random.IntN(len(others))]
}

// cut makes the selected links go silent, without closing them, until join is called.
func (c *chaos) cut(which func(from, to string) bool) (join func()) {
	set := func(silent bool) {
		for ends, p := range c.wires {
			if which(ends[0], ends[1]) {
				p.set(silent, false)
			}
		}
	}
	set(true)
	return func() { set(false) }
}

// isolate partitions a host from everything except the clients that connect to it directly.
func (c *chaos) isolate(h *clusterHost) (join func()) {
	return c.cut(func(from, to string) bool { return from == h.name || to == h.name })
}

// adminCommand runs a zeoraid command against the host's admin API.
func (h *clusterHost) adminCommand(ctx context.Context, verb string, args ...string) (code int, text string) {
	h.rig.t.Helper()
	return (&raid{process: h.raid, program: h.rig.program, admin: h.admin}).run(ctx, h.rig.t, verb, args...)
}

// signal signals all processes of a host. Its watchdog would kill a server that is stopped alone.
func (h *clusterHost) signal(s syscall.Signal) {
	h.rig.t.Helper()
	testutil.Must(h.rig.t, h.raid.SignalGroup(s))
}
