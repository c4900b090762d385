//go:build interop

package interop_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// clusterRig is a cluster on this machine: etcd, and hosts with one file each. All are processes
// that a test can start, stop and kill.
type clusterRig struct {
	t       *testing.T
	dir     string
	program string // zeoraid
	etcds   []*clusterEtcd
	wires   map[[2]string]*proxy // by source and destination; nil for direct connections
	conf    string
	hosts   []*clusterHost
}

// clusterEtcd is one etcd server of a clusterRig.
type clusterEtcd struct {
	*process           // nil if it is not running
	name, client, peer string
}

// clusterHost is a host of a clusterRig. It keeps its addresses across restarts.
type clusterHost struct {
	rig                 *clusterRig
	name                string
	zeo, admin, members string
	raid                *process // nil if it is not running
	away                bool     // suspended or partitioned, so its status is ignored
	leads               chan string
}

// newCluster starts etcd, but no hosts.
func newCluster(ctx context.Context, t *testing.T, names ...string) *clusterRig {
	t.Helper()
	return newClusterOf(ctx, t, 1, false, names...)
}

// newClusterOf is like newCluster, with several etcd servers. If wired is set, hosts reach each
// other and etcd through proxies that a test can cut.
func newClusterOf(ctx context.Context, t *testing.T, etcds int, wired bool, names ...string) *clusterRig {
	t.Helper()
	c := &clusterRig{t: t, dir: t.TempDir(), program: build(ctx, t)}
	if wired {
		c.wires = make(map[[2]string]*proxy)
	}
	urls, hosts, members := "", "", ""
	for i := range etcds {
		e := &clusterEtcd{name: fmt.Sprintf("ETCD%d", i), client: freeAddress(t), peer: freeAddress(t)}
		c.etcds = append(c.etcds, e)
		urls += fmt.Sprintf(" http://$(%s)", e.name)
	}
	c.startEtcd(ctx)
	for _, name := range names {
		h := &clusterHost{rig: c, name: name, zeo: freeAddress(t), admin: freeAddress(t), members: freeAddress(t)}
		c.hosts = append(c.hosts, h)
		if err := os.MkdirAll(h.dir(), 0o700); err != nil {
			t.Fatal(err)
		}
		hosts += fmt.Sprintf("  <host %[1]s>\n    address $(MEMBERS_%[1]s)\n  </host>\n", name)
		members += fmt.Sprintf("  <filestorage of-%s>\n    host %[1]s\n    path %s/Data.fs\n    blob-dir %[2]s/blobs\n  </filestorage>\n", name, h.dir())
	}
	c.conf = filepath.Join(c.dir, "zeo.conf")
	text := "<zeo>\n  address $(ZEO)\n</zeo>\n<admin>\n  address $(ADMIN)\n</admin>\n<cluster>\n  etcd" + urls + "\n" + hosts +
		"</cluster>\n<raidstorage 1>\n  state-dir $(STATE)\n" + members + "</raidstorage>\n"
	if err := os.WriteFile(c.conf, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return c
}

func etcdProgram(t *testing.T) string {
	t.Helper()
	program := os.Getenv("RAIDSTORAGE_ETCD")
	if program == "" {
		t.Fatal("RAIDSTORAGE_ETCD does not name an etcd program; on Debian it is in the package etcd-server")
	}
	return program
}

// startEtcd starts the etcd servers that are not running.
func (c *clusterRig) startEtcd(ctx context.Context) {
	c.t.Helper()
	var all []string
	for _, e := range c.etcds {
		all = append(all, e.name+"=http://"+e.peer)
	}
	var started []*clusterEtcd
	for _, e := range c.etcds {
		if e.process != nil {
			continue
		}
		started = append(started, e)
		e.process = start(c.t, exec.CommandContext(c.t.Context(), etcdProgram(c.t), "--name", e.name, "--data-dir", filepath.Join(c.dir, e.name), "--log-level", "error",
			"--listen-client-urls", "http://"+e.client, "--advertise-client-urls", "http://"+e.client,
			"--listen-peer-urls", "http://"+e.peer, "--initial-advertise-peer-urls", "http://"+e.peer, "--initial-cluster", strings.Join(all, ",")))
		go io.Copy(io.Discard, e.stdout)
	}
	for _, e := range started {
		testutil.Must(c.t, e.AwaitListener(ctx, e.client))
	}
}

// killEtcd kills etcd servers with SIGKILL.
func (c *clusterRig) killEtcd(ctx context.Context, servers ...*clusterEtcd) {
	c.t.Helper()
	for _, e := range servers {
		e.kill(ctx, c.t)
		e.process = nil
	}
}

// wire returns the address that from uses to reach to.
func (c *clusterRig) wire(from, to, address string) string {
	if c.wires == nil || from == to && c.wires[[2]string{from, to}] == nil {
		return address
	}
	p := c.wires[[2]string{from, to}]
	if p == nil {
		p = newProxy(c.t)
		p.target = address
		c.wires[[2]string{from, to}] = p
	}
	return p.address
}

// addresses returns the ZEO addresses of all hosts, in the format of testdata/failover.py.
func (c *clusterRig) addresses() string {
	var all []string
	for _, h := range c.hosts {
		all = append(all, h.zeo)
	}
	return strings.Join(all, ",")
}

func (h *clusterHost) dir() string { return filepath.Join(h.rig.dir, h.name) }

// start starts a host, with optional flags for zeoraid serve.
func (h *clusterHost) start(ctx context.Context, flags ...string) {
	t := h.rig.t
	t.Helper()
	cmd := exec.CommandContext(t.Context(), h.rig.program, append([]string{"serve", "-config", h.rig.conf, "-host", h.name}, flags...)...)
	cmd.Env = append(os.Environ(), "ZEO="+h.zeo, "ADMIN="+h.admin, "LISTEN="+h.members, "STATE="+filepath.Join(h.dir(), "state"))
	for _, e := range h.rig.etcds {
		cmd.Env = append(cmd.Env, e.name+"="+h.rig.wire(h.name, e.name, e.client))
	}
	for _, other := range h.rig.hosts {
		cmd.Env = append(cmd.Env, "MEMBERS_"+other.name+"="+h.rig.wire(h.name, other.name, other.members))
	}
	h.raid, h.leads = start(t, cmd), make(chan string, 1000)
	takes := make(chan string, 1)
	go func(out io.Reader, leads chan<- string) {
		lines := bufio.NewScanner(out)
		if lines.Scan() {
			takes <- lines.Text()
		}
		close(takes)
		for lines.Scan() {
			leads <- lines.Text()
		}
		close(leads)
	}(h.raid.stdout, h.leads)
	select {
	case line := <-takes:
		if !strings.HasPrefix(line, "zeoraid: host "+h.name+": ") {
			t.Fatalf("host %s printed the unexpected line %q: %s", h.name, line, h.raid.output())
		}
	case <-ctx.Done():
		t.Fatalf("host %s does not take part: %s", h.name, h.raid.output())
	}
}

// kill kills a host with SIGKILL.
func (h *clusterHost) kill(ctx context.Context) {
	h.rig.t.Helper()
	h.raid.kill(ctx, h.rig.t)
	h.raid = nil
}

// status runs zeoraid status against the host.
func (h *clusterHost) status(ctx context.Context) (code int, text string) {
	h.rig.t.Helper()
	return (&raid{process: h.raid, program: h.rig.program, admin: h.admin}).run(ctx, h.rig.t, "status")
}

// leader waits until a running host leads, and returns it.
func (c *clusterRig) leader(ctx context.Context) *clusterHost {
	c.t.Helper()
	led := regexp.MustCompile(`; led by (\S+) for `)
	var found *clusterHost
	c.await(ctx, "a host to lead", func(h *clusterHost, _ int, text string) bool {
		m := led.FindStringSubmatch(text)
		if m == nil {
			return false
		}
		found = c.hosts[slices.IndexFunc(c.hosts, func(h *clusterHost) bool { return h.name == m[1] })]
		return found.raid != nil && !found.away
	})
	return found
}

// awaitHealthy waits until all replicas are in sync, and all hosts agree on the leader and the standbys.
func (c *clusterRig) awaitHealthy(ctx context.Context) {
	c.t.Helper()
	led := regexp.MustCompile(`; led by (\S+) for .* (\(term \d+\)), standing by: ([^|]*)`)
	says := make(map[*clusterHost]string)
	c.await(ctx, "all copies to be in sync, and all hosts to take part", func(h *clusterHost, code int, text string) bool {
		m := led.FindStringSubmatch(text)
		if code != 0 || m == nil || len(strings.Fields(m[3])) != len(c.hosts)-1 {
			delete(says, h)
			return false
		}
		says[h] = m[1] + m[2]
		for _, h := range c.hosts {
			if says[h] != m[1]+m[2] {
				return false
			}
		}
		return true
	})
}

// await polls the status of the running hosts until right accepts one.
func (c *clusterRig) await(ctx context.Context, what string, right func(h *clusterHost, code int, text string) bool) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	again := time.NewTicker(250 * time.Millisecond) // each poll starts a process per host
	defer again.Stop()
	for {
		last := ""
		for _, h := range c.hosts {
			if h.raid == nil || h.away {
				continue
			}
			code, text := h.status(ctx)
			if right(h, code, text) {
				return
			}
			last += h.name + ": " + text
		}
		select {
		case <-again.C:
		case <-ctx.Done():
			c.t.Fatalf("waited for %s:\n%s", what, last)
		}
	}
}

// stopAll shuts down all hosts gracefully, and returns their data directories.
func (c *clusterRig) stopAll(ctx context.Context) (directories []string) {
	c.t.Helper()
	for _, h := range c.hosts {
		directories = append(directories, h.dir())
		if h.raid != nil {
			(&raid{process: h.raid}).stop(ctx, c.t)
			h.raid = nil
		}
	}
	return directories
}

// listen drains the clients' pending events, so that a later wait sees only new ones.
func (f *clientGroup) listen(t *testing.T) {
	t.Helper()
	for len(f.events) > 0 {
		f.take(t, <-f.events)
	}
}

// forget resets the measurement of the longest commit outage.
func (f *clientGroup) forget(t *testing.T) {
	t.Helper()
	f.listen(t)
	f.longest, f.last = 0, time.Now()
}

// TestClusterServesWithoutEtcd stops etcd for longer than a lease. The leader keeps serving and
// gives new clients the latest state, and no other host takes over. Commits that need etcd for ids
// wait for it.
func TestClusterServesWithoutEtcd(t *testing.T) {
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
	leader := c.leader(ctx)

	c.killEtcd(ctx, c.etcds...)
	out := time.Now()
	within(t, time.Minute, "the lease to end", func() bool {
		_, text := (&raid{process: leader.raid, program: c.program, admin: leader.admin}).run(ctx, t, "details")
		return regexp.MustCompile(`lease +0s left`).MatchString(text)
	})
	f.stop(ctx, t, f.clients...)
	f.compare(ctx, t, f.clients...)
	for _, client := range f.clients {
		f.end(ctx, t, client)
	}
	f.startAll(ctx, t)
	const reserved = 10 * time.Second // how far ahead ids are reserved
	f.await(ctx, t, "commits go on", func() bool { return time.Since(out) > 3*reserved/2 })
	f.allCommit(ctx, t, 20)
	c.startEtcd(ctx)
	f.allCommit(ctx, t, 20)
	c.await(ctx, "the other host to stand by", func(_ *clusterHost, _ int, text string) bool { return strings.Contains(text, ", standing by: ") })
	if now := c.leader(ctx); now != leader {
		t.Errorf("host %s leads, and host %s did", now.name, leader.name)
	}
	f.stop(ctx, t, f.clients...)
	f.compare(ctx, t, f.clients...)
	f.noFailures(t)
	f.files(ctx, t, c.stopAll(ctx)...)
}
