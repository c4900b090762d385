//go:build long || interop

package main

import (
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
)

// The leader dies after each write of a change. The standby, whose file is never updated, takes over
// with the backends of the membership record.
//
// Without rule H18: The leader dies between two writes. Its successor has a configuration without
// the only in-sync backend, or applies a refused change, or no host has the last leader's digest.
func TestLeaderDiesDuringAHostChange(t *testing.T) {
	t.Parallel()
	for n, c := range []struct {
		name   string
		remove bool
		call   string // the last call that succeeds, and its number
		count  int
		want   string
	}{
		{"add, proposed", false, "WriteNote", 1, " of 2 backends"},
		{"add, introduced", false, "Describe", 1, " of 2 backends"},
		{"add, recorded", false, "CompareAndSet", 1, " of 3 backends"},
		{"add, confirmed", false, "WriteNote", 2, " of 3 backends"},
		{"add, announced", false, "Describe", 2, " of 3 backends"},
		{"remove, introduced", true, "Describe", 1, " of 3 backends"},
		{"remove, recorded", true, "CompareAndSet", 1, " of 2 backends"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			s := newChangingSite(t, 120+n)
			before, after, ready := s.without("three"), s.all, "2 of 2"
			if c.remove {
				before, after, ready = after, before, "3 of 3"
			}
			s.install(before, "one", "two")
			s.install(s.all, "three")
			one := s.start("one")
			s.start("two")
			if !c.remove { // or its file could become the cluster's first
				s.awaitStatus("one", "led by one")
			}
			s.start("three")
			s.awaitStatus("one", ready+" backends in sync; led by one")
			tid := commitOne(t, s.ports["one zeo"], 1)

			left := c.count
			s.elections["one"].On(func(call string) clustertest.Fault {
				dead := left == 0
				if !dead && call == c.call {
					left--
				}
				return clustertest.Fault{Fails: dead}
			})
			s.install(after, "one")
			runContext(t.Context(), "reload", "-admin", s.ports["one admin"])
			one.end()
			<-one.ended
			leader, err := s.election.Last(t.Context())
			if err == nil {
				err = s.election.Free(t.Context(), leader.Host)
			}
			if err != nil {
				t.Fatal(err)
			}
			s.awaitStatus("two", "led by t")
			s.awaitStatus("two", c.want)
			if leader, err = s.election.Leader(t.Context()); err != nil {
				t.Fatal(err)
			}
			wantOne(t, s.ports[leader.Name+" zeo"], 1, tid)
			commitOne(t, s.ports[leader.Name+" zeo"], 2)
		})
	}
}

// Without rule H19: A host that missed an edit becomes the leader, and the next reload of a timeout
// removes the new host. A removed host returns and leads.
func TestOutdatedFileDoesNotUndoAHostChange(t *testing.T) {
	t.Parallel()
	s := newChangingSite(t, 130)
	s.install(s.all, "one", "two", "three")
	one, two, three := s.start("one"), s.start("two"), s.start("three")
	s.awaitStatus("one", "3 of 3 backends in sync; led by one")
	s.awaitStatus("one", "standing by: three two")

	s.install(s.without("one"), "one")
	s.wantCommand("two", exitFindings, "first run: zeoraid switchover -admin ", "reload")
	s.install(strings.Replace(s.all, s.ports["two members"], "127.44.0.130:1", 1), "one")
	s.wantCommand("two", exitFindings, "host two was started without address 127.44.0.130:1", "reload")
	s.install(s.without("three"), "one")
	s.elections["one"].On(func(call string) clustertest.Fault { return clustertest.Fault{Fails: call == "WriteNote"} })
	s.wantCommand("two", exitFindings, "nothing was changed", "reload")
	s.elections["one"].On(nil)
	s.wantCommand("two", exitClean, "remove host three", "reload")
	s.awaitStatus("one", "the file of host two differs from the agreed configuration in backend 1/of-three, host three")
	tid := commitOne(t, s.ports["one zeo"], 1)

	// All restart, and only the removed host and the one with the old file return.
	three.stop()
	one.stop()
	s.awaitStatus("two", "led by two")
	two.stop()
	s.start("three")
	s.awaitStatus("three", "no leader: this host is configured never to lead")
	s.start("two")
	s.awaitStatus("two", "led by two")
	s.awaitStatus("two", "1 of 2 backends in sync")
	wantOne(t, s.ports["two zeo"], 1, tid)
	s.wantCommand("two", exitFindings, "is outdated and would undo the last change of backend 1/of-three, host three", "reload")
	s.wantCommand("two", exitFindings, "backend 1/of-three: removed, host three: removed", "reload")

	s.install(strings.Replace(s.without("three"), "<raidstorage 1>", "<raidstorage 1>\nwrite-quorum 2", 1), "two")
	s.wantCommand("two", exitFindings, "too few backends would remain in sync", "reload")
	s.install(s.without("three"), "two")
	s.wantCommand("two", exitClean, "no changes", "reload")
	s.install(s.all, "two")
	s.wantCommand("two", exitClean, "add host three", "reload")
	s.awaitStatus("two", "led by two")
	s.awaitStatus("two", "2 of 3 backends in sync")
}

// A cluster that has reloaded only a quorum can still be changed by restarting it with other files.
func TestRestartChangesHostsAfterAQuorumReload(t *testing.T) {
	t.Parallel()
	s := newChangingSite(t, 135)
	s.install(s.without("three"), "one", "two")
	one, two := s.start("one"), s.start("two")
	s.awaitStatus("one", "2 of 2 backends in sync; led by one")
	s.install(strings.Replace(s.without("three"), "<raidstorage 1>", "<raidstorage 1>\nwrite-quorum 2", 1), "one", "two")
	s.wantCommand("one", exitClean, "quorum", "reload")
	two.stop()
	one.stop()
	s.install(s.all, "one", "two")
	s.start("one")
	s.start("two")
	s.awaitStatus("one", "2 of 3 backends in sync")
}

// Adding a third backend raises the default write quorum only once a failover can meet it.
//
// Without rule H20: A third host is added, W becomes 2, and the leader dies. Commits fail for the
// hours that the new backend takes to fill.
func TestDefaultQuorumRisesWhenTheAddedBackendIsInSync(t *testing.T) {
	t.Parallel()
	s := newChangingSite(t, 131)
	s.install(s.without("three"), "one", "two")
	one, _ := s.start("one"), s.start("two")
	s.awaitStatus("one", "2 of 2 backends in sync; led by one")
	s.install(s.all, "one", "three")
	s.wantCommand("one", exitClean, "write-quorum rises to the default when", "reload")
	one.stop()
	s.awaitStatus("two", "led by two")
	s.awaitStatus("two", "1 of 3 backends in sync")
	commitOne(t, s.ports["two zeo"], 1)

	one, three := s.start("one"), s.start("three")
	s.awaitFile("one")
	one.stop()
	three.stop()
	s.awaitStatus("two", "failed: mirror 1")
}

// awaitFile waits until the leader has the backends and quorums of a host's file.
func (s *changingSite) awaitFile(host string) {
	s.t.Helper()
	own := *s.site
	own.conf = s.file(host)
	want, err := own.load(host)
	if err != nil {
		s.t.Fatal(err)
	}
	again, timeout := time.Tick(50*time.Millisecond), time.After(time.Minute)
	for {
		l, err := s.election.Leader(s.t.Context())
		if err == nil && l.Config == want.Digest() {
			return
		}
		select {
		case <-again:
		case <-timeout:
			s.t.Fatalf("the leader is %+v, %v", l, err)
		}
	}
}

// A removed host that is the only survivor can be forced to lead, with its own file.
func TestForcedTakeoverByARemovedHost(t *testing.T) {
	t.Parallel()
	s := newChangingSite(t, 132)
	s.install(s.all, "one", "two", "three")
	one, two := s.start("one"), s.start("two")
	s.start("three")
	s.awaitStatus("one", "3 of 3 backends in sync; led by one")
	tid := commitOne(t, s.ports["one zeo"], 1)
	s.install(s.without("three"), "one")
	s.wantCommand("one", exitClean, "remove host three", "reload")
	two.stop()
	one.stop()
	s.awaitStatus("three", "no leader: this host is configured never to lead")
	s.wantCommand("three", exitClean, "this host is now the leader", "switchover", "-force")
	s.awaitStatus("three", "led by three")
	s.awaitStatus("three", "1 of 3 backends in sync")
	wantOne(t, s.ports["three zeo"], 1, tid)
}

func TestSwitchoverSucceedsRightAfterAReload(t *testing.T) {
	t.Parallel()
	s := newChangingSite(t, 136)
	s.install(s.without("three"), "one", "two")
	s.start("one")
	s.start("two")
	s.awaitStatus("one", "2 of 2 backends in sync; led by one")
	s.awaitStatus("one", "standing by: two")
	s.install(s.all, "one", "two")
	s.wantCommand("one", exitClean, "add host three", "reload")
	s.wantCommand("one", exitClean, "host two is now the leader", "switchover", "two")
}

// One reload adds or removes a host that has backends of two mirrors.
func TestHostChangeWithTwoMirrors(t *testing.T) {
	t.Parallel()
	s := newChangingSite(t, 133)
	s.addSecondMirror()
	s.install(s.without("three"), "one", "two")
	one, _ := s.start("one"), s.start("two")
	s.awaitStatus("one", "led by one")
	s.install(s.all, "one", "three")
	s.start("three")
	s.wantCommand("one", exitClean, "mirror 2: add backend of-three", "reload")
	s.awaitFile("one")
	s.install(s.without("three"), "one")
	s.wantCommand("one", exitClean, "remove host three", "reload")
	one.stop()
	s.awaitStatus("two", "led by two")
	s.install(s.without("three"), "two")
	s.awaitFile("two")
}

// A host remembers the agreed configuration, so that a new, empty etcd does not bring back its old file.
func TestAgreedConfigurationSurvivesTheLossOfEtcd(t *testing.T) {
	t.Parallel()
	s := newChangingSite(t, 134)
	s.install(s.without("three"), "one", "two")
	one, two := s.start("one"), s.start("two")
	s.awaitStatus("one", "2 of 2 backends in sync; led by one")
	s.install(s.all, "one")
	s.wantCommand("one", exitClean, "add host three", "reload")
	s.awaitStatus("one", "the file of host two differs")
	commitOne(t, s.ports["one zeo"], 1)
	two.stop()
	one.stop()
	s.election = clustertest.New(time.Minute)
	s.start("two")
	s.awaitStatus("two", "restored from an old backup")
	s.wantCommand("two", exitClean, "this host is now the leader", "switchover", "-force")
	s.awaitStatus("two", "1 of 3 backends in sync")
}
