//go:build long

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// production is a running cluster of the hosts one, which leads, and two.
type production struct {
	*changingSite
	hosts map[string]*runningHost
	text  string // its file
}

// startProduction starts the cluster. With agreed, a reload has removed a third host.
func startProduction(t *testing.T, n int, agreed bool) *production {
	t.Helper()
	s := newChangingSite(t, n)
	p := &production{changingSite: s, hosts: make(map[string]*runningHost), text: s.without("three")}
	first := p.text
	if agreed {
		first = strings.Replace(first, "</cluster>", "<host three>\naddress "+s.ports["three members"]+"\n</host>\n</cluster>", 1)
	}
	s.install(first, "one", "two")
	p.hosts["one"], p.hosts["two"] = s.start("one"), s.start("two")
	s.awaitStatus("one", "2 of 2 backends in sync; led by one")
	s.awaitStatus("one", "standing by: two")
	if agreed {
		s.install(p.text, "one", "two")
		s.wantCommand("one", exitClean, "remove host three", "reload")
		for _, host := range []string{"one", "two"} {
			testutil.Eventually(t, time.Minute, 10*time.Millisecond, "the saved agreement", func() bool {
				seen, _ := os.ReadFile(s.stateDir(host) + "/seen.json")
				return strings.Contains(string(seen), `"version":2`) || strings.Contains(string(seen), `"version": 2`)
			})
		}
	}
	s.awaitServing("two")
	return p
}

// copyHost returns a site with a copy of the host's state and of the file, in which the named hosts have
// other addresses. The site has an etcd of its own, and the copy's backend is empty.
func (p *production) copyHost(n int, host string, moved ...string) *changingSite {
	p.t.Helper()
	c := newChangingSite(p.t, n)
	seen, err := os.ReadFile(p.stateDir(host) + "/seen.json")
	if err == nil {
		err = os.MkdirAll(c.stateDir(host), 0o700)
	}
	if err == nil {
		err = os.WriteFile(c.stateDir(host)+"/seen.json", seen, 0o600)
	}
	if err != nil {
		p.t.Fatal(err)
	}
	text := strings.NewReplacer(p.dir, c.dir, "<cluster>", "<cluster>\nlisten "+c.ports[host+" members"]).Replace(p.text)
	for _, name := range moved {
		text = strings.Replace(text, p.ports[name+" members"], c.ports[name+" members"], 1)
	}
	c.install(text, host)
	return c
}

func (s *site) serving(host string) bool {
	answer, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Get("http://" + s.ports[host+" admin"] + "/servingz")
	if err != nil {
		s.t.Fatal(err)
	}
	defer answer.Body.Close()
	return answer.StatusCode == http.StatusOK
}

// wantUndisturbed checks that the first term still lasts, and that etcd lists only the original hosts.
func (p *production) wantUndisturbed() {
	p.t.Helper()
	wantOne(p.t, p.ports["one zeo"], 1, commitOne(p.t, p.ports["two zeo"], 1))
	// After a reload, a warning can last until the standby has read its file again.
	var status int
	var out string
	testutil.Eventually(p.t, time.Minute, 50*time.Millisecond, "the standby to read its file", func() bool {
		status, out, _ = runContext(p.t.Context(), "status", "-admin", p.ports["one admin"])
		return !strings.Contains(out, "differs from the agreed configuration in host three")
	})
	if status != exitClean || !strings.Contains(out, "optimal: mirror 1: 2 of 2 backends in sync") || !strings.Contains(out, "(term 1)") {
		p.t.Fatalf("status: exit status %d, want an optimal mirror in term 1:\n%s", status, out)
	}
	hosts, err := p.election.Hosts(p.t.Context())
	if err != nil {
		p.t.Fatal(err)
	}
	for _, h := range hosts {
		if h.ZEO != p.ports[h.Name+" zeo"] {
			p.t.Errorf("etcd lists host %s with the address %s", h.Name, h.ZEO)
		}
	}
}

// Without rule H22: The clients of a staging machine commit to production, an operator there switches
// production over, or the copy takes the leader lock with a stale backend.
func TestCopyOfAHostStaysOut(t *testing.T) {
	t.Parallel()
	for n, c := range []struct {
		name, host      string
		moved           []string
		agreed, ownEtcd bool
		reason          string
	}{
		{"standby, unchanged", "two", nil, false, false, "another server answers at"},
		{"leader, unchanged, agreed", "one", nil, true, false, "another server answers at"},
		{"standby, own address, agreed", "two", []string{"two"}, true, false, "another server answers at"},
		{"leader, own address and etcd", "one", []string{"one"}, false, true, "another server answers at"},
		{"leader, all addresses", "one", []string{"one", "two"}, false, false, "give it an etcd of its own"},
		{"standby, all addresses, agreed", "two", []string{"one", "two"}, true, false, "give it an etcd of its own"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			p := startProduction(t, 200+n, c.agreed)
			staging := p.copyHost(210+n, c.host, c.moved...)
			if !c.ownEtcd {
				staging.election = p.election
			}
			staging.start(c.host)
			staging.awaitStatus(c.host, c.reason)
			staging.wantCommand(c.host, exitFindings, c.reason, "switchover", "two")
			staging.wantCommand(c.host, exitFindings, c.reason, "switchover", "-force")
			p.wantUndisturbed()
			if staging.serving(c.host) {
				t.Error("the copy serves clients")
			}
		})
	}
}

// A copy that has kept the address of the external etcd must neither lead in it nor keep production from starting.
func TestCopyStaysOutWhileProductionIsDown(t *testing.T) {
	t.Parallel()
	for n, agreed := range []bool{false, true} {
		t.Run(fmt.Sprint("agreed ", agreed), func(t *testing.T) {
			t.Parallel()
			p := startProduction(t, 220+n, agreed)
			staging := p.copyHost(222+n, "one", "one", "two")
			staging.election = p.election
			p.hosts["two"].stop()
			p.hosts["one"].stop()
			staging.start("one")
			staging.awaitStatus("one", "if the hosts have moved, force one to lead")
			p.start("one")
			p.start("two")
			p.awaitStatus("one", "2 of 2 backends in sync; led by one")
			staging.awaitStatus("one", "etcd lists host")
			if staging.serving("one") {
				t.Error("the copy serves clients")
			}
		})
	}
}

func TestMovedHostsLeadWhenForced(t *testing.T) {
	t.Parallel()
	p := startProduction(t, 224, false)
	p.hosts["two"].stop()
	p.hosts["one"].stop()
	to := newChangingSite(t, 225)
	p.install(strings.NewReplacer(p.ports["one members"], to.ports["one members"], p.ports["two members"], to.ports["two members"]).Replace(p.text), "one", "two")
	p.start("one")
	p.start("two")
	p.awaitStatus("one", "if the hosts have moved, force one to lead")
	p.wantCommand("one", exitClean, "this host is now the leader", "switchover", "-force")
	p.awaitStatus("one", "2 of 2 backends in sync; led by one")
	p.awaitServing("two")
}

func TestCopyDoesNotReplaceAStoppedHost(t *testing.T) {
	t.Parallel()
	p := startProduction(t, 226, false)
	p.hosts["two"].stop()
	staging := p.copyHost(227, "two")
	staging.election = p.election
	staging.start("two")
	staging.awaitStatus("two", "does not lead to this machine")
	if staging.serving("two") {
		t.Error("the copy serves clients")
	}
	p.start("two")
	p.awaitServing("two")
	staging.awaitStatus("two", "another server answers at")
}

// A machine often resolves its own name to itself, so only other hosts can tell that its address leads elsewhere.
func TestHostThatOthersCannotReachStaysOut(t *testing.T) {
	t.Parallel()
	s := newChangingSite(t, 228)
	s.install(s.without("three"), "one")
	l, err := net.Listen("tcp", s.ports["two members"])
	if err != nil {
		t.Fatal(err)
	}
	two := remote.NewServer(remote.ServerConfig{Answer: func(context.Context, string) (string, func(net.Conn)) {
		return `{"standing": "unreachable", "reason": "host two cannot reach this host"}`, nil
	}})
	var served sync.WaitGroup
	served.Go(func() { two.Serve(l) })
	defer served.Wait()
	defer two.Close()
	s.start("one")
	s.awaitStatus("one", "host two cannot reach this host")
	if hosts, err := s.election.Hosts(t.Context()); err != nil || len(hosts) > 0 {
		t.Errorf("etcd lists %+v: %v", hosts, err)
	}
}

// The saved agreement names production's addresses, and the file none of them.
func TestCopyOfAClusterNeverDialsTheOriginal(t *testing.T) {
	t.Parallel()
	p := startProduction(t, 206, true)
	staging := p.copyHost(216, "two", "one", "two")
	commitOne(t, p.ports["two zeo"], 2)
	p.hosts["two"].stop()
	p.hosts["one"].stop()
	if err := errors.Join(os.RemoveAll(staging.dir+"/two"), os.CopyFS(staging.dir+"/two", os.DirFS(p.dir+"/two"))); err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", p.ports["one members"])
	if err != nil {
		t.Fatal(err)
	}
	var dials atomic.Int32
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		for nc, err := l.Accept(); err == nil; nc, err = l.Accept() {
			dials.Add(1)
			nc.Close()
		}
	}()
	staging.start("two")
	staging.awaitStatus("two", "no leader: this host is configured never to lead")
	staging.wantCommand("two", exitClean, "this host is now the leader", "switchover", "-force")
	commitOne(t, staging.ports["two zeo"], 1)
	l.Close()
	if <-closed; dials.Load() > 0 {
		t.Errorf("the copy has connected to production %d times", dials.Load())
	}
}

// Without rule H23: A copy that has missed every objection commits through the leader.
func TestLeaderServesOnlyTheGatewaysOfMembers(t *testing.T) {
	t.Parallel()
	p := startProduction(t, 207, false)
	port := p.ports["one members"]
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for _, host := range []string{"one", "two", "three"} {
		question := fmt.Sprintf(`{"kind": "gateway", "from": {"host": %q, "address": %q, "run": "another"}}`, host, p.ports[host+" members"])
		answer, nc, err := remote.Ask(ctx, port, nil, question)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := nc.Read(make([]byte, 1)); err == nil { // the ZEO server would begin its handshake
			t.Errorf("the leader serves a copy of host %s: %s", host, answer)
		}
		nc.Close()
	}
}

func TestStandbyRestartsDuringAnEtcdOutage(t *testing.T) {
	t.Parallel()
	p := startProduction(t, 208, true)
	p.hosts["two"].stop()
	down := func(string) clustertest.Fault { return clustertest.Fault{Fails: true} }
	election := p.election.Another()
	election.On(down)
	p.startWith("two", election)
	p.awaitServing("two")
	wantOne(t, p.ports["one zeo"], 1, commitOne(t, p.ports["two zeo"], 1))
}

func TestRemovedHostStopsServing(t *testing.T) {
	t.Parallel()
	s := newChangingSite(t, 209)
	s.install(s.all, "one", "two", "three")
	s.start("one")
	s.start("two")
	s.start("three")
	s.awaitStatus("one", "3 of 3 backends in sync; led by one")
	s.awaitServing("three")
	s.install(s.without("three"), "one")
	s.wantCommand("one", exitClean, "remove host three", "reload")
	testutil.Eventually(t, time.Minute, 20*time.Millisecond, "host three to stop serving", func() bool { return !s.serving("three") })
	s.wantCommand("three", exitFindings, "does not list host three", "switchover", "two")
	s.install(s.all, "one")
	s.wantCommand("one", exitClean, "add host three", "reload")
	s.awaitServing("three")
}

// The copy is admitted, because no host answers. Its file still has the address of production's standby.
func TestCopyWithItsOwnEtcdLeavesAReturningHostAlone(t *testing.T) {
	t.Parallel()
	p := startProduction(t, 238, false)
	staging := p.copyHost(239, "one", "one")
	os.RemoveAll(staging.stateDir("one"))
	p.hosts["two"].stop()
	p.hosts["one"].stop()
	staging.start("one").awaitLog("takeover started")
	p.start("two")
	staging.awaitStatus("one", "belongs to another cluster")
	if staging.serving("one") {
		t.Error("the copy serves clients")
	}
}
