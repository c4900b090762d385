//go:build interop

package interop_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// releasedCommit is the last release, the only one that can share a cluster with this one.
const releasedCommit = "1e149d77"

// releasedPythonClient returns a directory with the Python package of the last release.
func releasedPythonClient(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	must(t, "../..", "git", "archive", "--output", dir+"/python.tar", releasedCommit, "python/zeoraid")
	must(t, dir, "tar", "-xf", "python.tar")
	return dir + "/python"
}

// releasedProgram returns the path of zeoraid as it was at commit. On a new machine the build takes minutes,
// so call it before the test's time limit starts.
func releasedProgram(t *testing.T, commit string) string {
	t.Helper()
	var stderr bytes.Buffer
	cmd := command(t.Context(), "../../.ci/released", commit)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("build version %s: %v\n%s", commit, err, &stderr)
	}
	return strings.TrimSpace(string(out))
}

// TestRollingUpgrade follows docs/guide/upgrading.md while clients commit, among them the Python client of the last release, both
// directly and through the caching proxy of that release. The leadership moves between the releases in both directions,
// by switchover and by kill -9, and one host is rolled back.
func TestRollingUpgrade(t *testing.T) {
	t.Parallel()
	old := releasedProgram(t, releasedCommit)
	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	defer cancel()
	c := newCluster(ctx, t, "one", "two", "three")
	one, two, three := c.hosts[0], c.hosts[1], c.hosts[2]
	current := c.program
	restart := func(h *clusterHost, program string) {
		if h.raid != nil {
			(&raid{process: h.raid}).stop(ctx, t)
		}
		c.program = program
		h.start(ctx)
		c.program = current
	}
	run := func(h *clusterHost, name string, args ...string) (int, string) {
		return (&raid{process: h.raid, program: current, admin: h.admin}).run(ctx, t, name, args...)
	}
	for _, h := range c.hosts {
		restart(h, old)
	}
	f := newClientGroup(ctx, t, c.addresses(), 3)
	_, f.clients[2].address = startFailoverProxy(ctx, t, old, strings.Split(c.addresses(), ","), "-cache-size", "16MB")
	oldPackage := releasedPythonClient(t)
	for _, client := range f.clients[1:] {
		client.ahead = true
		client.pythonPath = oldPackage
	}
	f.startAll(ctx, t)
	commits := func() {
		t.Helper()
		f.listen(t)
		f.allCommit(ctx, t, 5)
	}
	settled := func() {
		t.Helper()
		commits() // first, so that the leader notices a quick restart
		c.awaitHealthy(ctx)
	}
	switchOver := func(to *clusterHost) {
		t.Helper()
		within(t, time.Minute, "host "+to.name+" to lead", func() bool {
			run(to, "switchover", to.name)
			return c.leader(ctx) == to
		})
		settled()
	}
	edit := func(from, to string) {
		t.Helper()
		if err := os.WriteFile(c.conf, bytes.Replace(read(t, c.conf), []byte(from), []byte(to), 1), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	c.awaitHealthy(ctx)
	switchOver(one)

	t.Log("an old leader with new standbys")
	restart(two, current)
	settled()
	restart(three, current)
	settled()

	t.Log("the old leader is killed, and returns as the standby of a new one")
	one.kill(ctx)
	c.leader(ctx)
	commits()
	restart(one, old)
	settled()

	t.Log("the old standby takes part in a change of the databases")
	reload := func() {
		t.Helper()
		if code, text := run(c.leader(ctx), "reload"); code != 0 {
			t.Fatalf("reload: %d, %s", code, text)
		}
		settled()
	}
	shop := "<raidstorage shop>\nstate-dir $(STATE)-shop\n<filestorage a>\nhost two\npath " + two.dir() + "/shop.fs\n</filestorage>\n</raidstorage>\n"
	edit("<zeo>", shop+"<zeo>")
	reload()
	edit(shop, "")
	reload()

	t.Log("a switchover to the old version and back, which completes the upgrade")
	switchOver(one)
	switchOver(two)
	restart(one, current)
	settled()

	t.Log("a host is rolled back after a change of the agreed configuration")
	fourth := fmt.Sprintf("<host four>\naddress %s\n</host>\n</cluster>", freeAddress(t))
	edit("</cluster>", fourth)
	within(t, time.Minute, "the leader to add a host", func() bool {
		code, _ := run(two, "reload")
		return code == 0
	})
	edit(fourth, "</cluster>")
	edit("<raidstorage 1>", "<raidstorage 1>\nwrite-quorum 2")
	if code, text := run(two, "reload"); code != 0 {
		t.Fatalf("reload: %d, %s", code, text)
	}
	restart(three, old)
	settled()
	switchOver(three)
	switchOver(two)

	t.Log("the new leader is killed")
	two.kill(ctx)
	commits()
	restart(two, current)
	settled()

	f.stop(ctx, t, f.clients...)
	f.compare(ctx, t, f.clients...)
	f.files(ctx, t, c.stopAll(ctx)...)
}

// TestGatewaysOfDifferentVersions commits through a standby and a caching proxy of each version, with
// a leader of each version. Every client has one address, so it cannot bypass its gateway.
func TestGatewaysOfDifferentVersions(t *testing.T) {
	t.Parallel()
	old := releasedProgram(t, releasedCommit)
	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	defer cancel()
	c := newCluster(ctx, t, "old", "new")
	current := c.program
	c.program = old
	c.hosts[0].start(ctx)
	c.program = current
	c.hosts[1].start(ctx)
	c.awaitHealthy(ctx)

	f := newClientGroup(ctx, t, c.addresses(), 4)
	var proxies []*process
	for i, program := range []string{old, current} {
		proxy, address := startFailoverProxy(ctx, t, program, strings.Split(c.addresses(), ","), "-cache-size", "16MB")
		proxies = append(proxies, proxy)
		f.clients[i].address, f.clients[2+i].address = c.hosts[i].zeo, address
	}
	f.startAll(ctx, t)
	f.allCommit(ctx, t, 5)
	next := c.hosts[1-slices.Index(c.hosts, c.leader(ctx))]
	within(t, time.Minute, "host "+next.name+" to lead", func() bool {
		(&raid{process: next.raid, program: current, admin: next.admin}).run(ctx, t, "switchover", next.name)
		return c.leader(ctx) == next
	})
	f.listen(t)
	f.allCommit(ctx, t, 5)
	c.awaitHealthy(ctx)

	f.stop(ctx, t, f.clients...)
	f.compare(ctx, t, f.clients...)
	for _, proxy := range proxies {
		if log := proxy.output(); strings.Contains(log, "requires zeoraid") {
			t.Errorf("a proxy could not use its cache:\n%s", log)
		}
	}
	for _, client := range f.clients[2:] {
		wantCachedLoads(ctx, t, client.address, c.leader(ctx))
	}
	f.files(ctx, t, c.stopAll(ctx)...)
}

// wantCachedLoads checks that repeated loads through a proxy do not reach the leader, which has no other clients.
func wantCachedLoads(ctx context.Context, t *testing.T, proxy string, leader *clusterHost) {
	t.Helper()
	const repeats = 50
	loadsOfLeader := func() int64 {
		status, err := (&admin.Client{URL: leader.admin}).Status(ctx)
		testutil.Must(t, err)
		return status.Servers[0].Loads
	}
	s, err := zeoclient.Open(ctx, zeoclient.Options{Addresses: []string{proxy}})
	testutil.Must(t, err)
	defer s.Close()
	last, err := s.LastTID(ctx)
	testutil.Must(t, err)
	before := loadsOfLeader()
	for range repeats {
		_, err := s.LoadBefore(ctx, 0, last+1)
		testutil.Must(t, err)
	}
	if reached := loadsOfLeader() - before; reached >= repeats {
		t.Errorf("%d loads through the proxy at %s caused %d at the leader", repeats, proxy, reached)
	}
}

// TestRollingUpgradeWithEmbeddedEtcd upgrades hosts and their etcd members while clients commit through
// every host. A new member of each version joins members of the other, and one host is rolled back.
func TestRollingUpgradeWithEmbeddedEtcd(t *testing.T) {
	t.Parallel()
	old := releasedProgram(t, releasedCommit)
	r := newWatchedRig(t, "one", "two", "three")
	one, two, three, current := r.hosts[0], r.hosts[1], r.hosts[2], r.program
	start := func(m *machine, program string) {
		r.program = program
		m.start()
		r.program = current
	}
	restart := func(m *machine, program string, newMember bool) {
		t.Helper()
		before := m.identity()
		m.stop()
		if newMember {
			r.check(os.RemoveAll(m.memberData()))
		}
		start(m, program)
		r.settle()
		if newMember {
			m.hasNewMember(before)
		} else if now := m.identity(); now != before {
			t.Fatalf("host %s replaced the member %+v with %+v", m.name, before, now)
		}
	}
	for _, m := range r.hosts {
		start(m, old)
	}
	r.settle()
	r.switchOver(one)

	t.Log("an old leader with new standbys")
	restart(two, current, true)
	restart(three, current, false)

	t.Log("the old leader crashes, and returns as the standby of a new one")
	one.crash()
	r.commit(two, three)
	start(one, old)
	r.settle()
	restart(one, old, true)

	t.Log("a host is rolled back, and leads")
	r.switchOver(two)
	restart(three, old, false)
	r.switchOver(three)
	r.audit()
}
