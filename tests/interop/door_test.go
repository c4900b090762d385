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
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// proxiedSite is a database behind several front-ends, of which one serves at a time, and a failover
// proxy for clients. Each front-end is `zeoraid serve` with another server as its backend.
type proxiedSite struct {
	program string
	store   *raid
	fronts  []string // their addresses
	door    *process
	address string
}

func newProxiedSite(ctx context.Context, t *testing.T) *proxiedSite {
	t.Helper()
	d := &proxiedSite{program: build(ctx, t), fronts: []string{freeAddress(t), freeAddress(t), freeAddress(t)}}
	dir := t.TempDir()
	// A suspended front-end may hold a vote in the shared server, which would block all others.
	d.store = d.serve(ctx, t, fmt.Sprintf(`
		<zeo>
		  address 127.0.0.1:0
		  transaction-timeout 1
		</zeo>
		<admin>
		  address 127.0.0.1:0
		</admin>
		<filestorage 1>
		  path %[1]s/Data.fs
		  blob-dir %[1]s/blobs
		</filestorage>
	`, dir))
	d.door, d.address = startFailoverProxy(ctx, t, d.program, d.fronts)
	return d
}

// startFailoverProxy starts `zeoraid proxy` and returns its address.
func startFailoverProxy(ctx context.Context, t *testing.T, program string, servers []string, flags ...string) (door *process, address string) {
	t.Helper()
	door = start(t, exec.CommandContext(ctx, program, slices.Concat([]string{"proxy", "127.0.0.1:0"}, flags, servers)...))
	lines := bufio.NewReader(door.stdout)
	line, err := lines.ReadString('\n')
	if n, _ := fmt.Sscanf(line, "zeoraid: ready: door %s servers", &address); n != 1 {
		t.Fatalf("not ready: %q, %v: %s", line, err, door.output())
	}
	go io.Copy(io.Discard, lines)
	return door, strings.TrimSuffix(address, ",")
}

func (d *proxiedSite) serve(ctx context.Context, t *testing.T, conf string) *raid {
	t.Helper()
	path := filepath.Join(t.TempDir(), "zeoraid.conf")
	if err := os.WriteFile(path, []byte(conf), 0o666); err != nil {
		t.Fatal(err)
	}
	return serveProgram(ctx, t, d.program, "-config", path)
}

// lead starts a front-end.
func (d *proxiedSite) lead(ctx context.Context, t *testing.T, n int) *raid {
	t.Helper()
	return d.serve(ctx, t, fmt.Sprintf(`
		<zeo>
		  address %s
		</zeo>
		<admin>
		  address 127.0.0.1:0
		</admin>
		<zeoclient 1>
		  server %s
		  storage 1
		</zeoclient>
	`, d.fronts[n], d.store.zeo))
}

// leaderlessCount returns how often the proxy has logged that there is no leader.
func (d *proxiedSite) leaderlessCount() int {
	return strings.Count(d.door.output(), "clients are waiting")
}

// awaitLeaderless waits until the proxy has logged n times that there is no leader.
func (d *proxiedSite) awaitLeaderless(ctx context.Context, t *testing.T, n int) {
	t.Helper()
	again := time.NewTicker(20 * time.Millisecond)
	defer again.Stop()
	for d.leaderlessCount() < n {
		select {
		case <-again.C:
		case <-ctx.Done():
			t.Fatal("the proxy does not report that there is no leader")
		}
	}
}

// many is a process of testdata/many.py, which runs many clients.
type many struct {
	*process
	lines *bufio.Reader
}

func (m *many) all(t *testing.T) {
	t.Helper()
	if line, err := m.lines.ReadString('\n'); line != "all\n" {
		t.Fatalf("%q, %v: %s", line, err, m.output())
	}
}

// The leader is suspended while clients commit, so its kernel still acknowledges what they send.
// Another server takes over, and the clients continue there.
func TestProxyFailsOverFromASuspendedServer(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	d := newProxiedSite(ctx, t)
	one := d.lead(ctx, t, 0)
	others := &many{process: startPython(ctx, t, "testdata/many.py", d.address, "100")}
	others.lines = bufio.NewReader(others.stdout)
	others.all(t)
	f := newClientGroup(ctx, t, d.address, 3)
	f.startAll(ctx, t)
	f.moment(ctx, t, 25)
	if err := one.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	d.lead(ctx, t, 1)
	f.allCommit(ctx, t, 10)
	fmt.Fprintln(others.stdin, "again")
	others.all(t)
	f.stop(ctx, t, f.clients...)
	for _, c := range f.clients {
		t.Logf("%s stood still for %.1f s", c.name, c.account.Standstill)
		if c.account.Standstill > 20 { // 4 s on an idle machine, or 16 s for a client that had voted
			t.Errorf("%s stood still for %.1f s", c.name, c.account.Standstill)
		}
	}
	f.compare(ctx, t, f.clients...)
}

// One server shuts down gracefully, another is killed, and for a while there is none.
func TestProxyHoldsClientsUntilAServerIsAvailable(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	d := newProxiedSite(ctx, t)
	leader := d.lead(ctx, t, 0)
	f := newClientGroup(ctx, t, d.address, 3)
	f.startAll(ctx, t)
	for round := range 3 {
		f.moment(ctx, t, 25)
		leader.stop(ctx, t)
		leader = d.lead(ctx, t, 1+round%2)
		f.allCommit(ctx, t, 3)
		f.moment(ctx, t, 25)
		said := d.leaderlessCount()
		leader.kill(ctx, t)
		d.awaitLeaderless(ctx, t, said+1)
		leader = d.lead(ctx, t, 0)
		f.allCommit(ctx, t, 3)
	}
	f.stop(ctx, t, f.clients...)
	f.compare(ctx, t, f.clients...)
}

// Twice, the leader is suspended and then resumed after a failover. Each transaction that it had in
// flight ends up on all replicas or on none.
func TestProxyFollowsClusterFailovers(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	c := newCluster(ctx, t, "one", "two")
	for _, h := range c.hosts {
		h.start(ctx)
	}
	_, address := startFailoverProxy(ctx, t, c.program, strings.Split(c.addresses(), ","))
	f := newClientGroup(ctx, t, address, 3)
	f.startAll(ctx, t)
	for range 2 {
		c.awaitHealthy(ctx)
		stopped := c.leader(ctx)
		f.moment(ctx, t, 25)
		process := stopped.raid
		all := -process.Pid() // the whole process group
		if err := syscall.Kill(all, syscall.SIGSTOP); err != nil {
			t.Fatal(err)
		}
		stopped.raid = nil // exclude it from status polls
		f.forget(t)
		f.allCommit(ctx, t, 3)
		t.Logf("host %s was stopped, and no client could commit for %v", stopped.name, f.longest.Round(10*time.Millisecond))
		if err := syscall.Kill(all, syscall.SIGCONT); err != nil {
			t.Fatal(err)
		}
		stopped.raid = process
		f.allCommit(ctx, t, 3)
	}
	c.awaitHealthy(ctx)
	f.stop(ctx, t, f.clients...)
	f.compare(ctx, t, f.clients...)
	for _, client := range f.clients {
		f.end(ctx, t, client)
	}
	f.files(ctx, t, c.stopAll(ctx)...)
}
