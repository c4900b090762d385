//go:build long

package main

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/process/daemon"
	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
)

func readOnlyHost(o *daemon.Options) { o.Started.Server.ReadOnly = true }

func TestReadOnlyHostLeadsUntilAWritableOneReturns(t *testing.T) {
	t.Parallel()
	s := newSite(t, 221)
	leader, standby := s.startBoth()
	standby.stop()
	s.start(standby.name, readOnlyHost)
	s.awaitStatus(leader.name, "on host "+standby.name+", <zeo> has read-only")
	s.awaitStatus(leader.name, "optimal")
	runExpecting(t, exitFindings, "so no client could commit", "switchover", "-admin", s.ports[leader.name+" admin"])

	leader.stop()
	if s.awaitStatus(standby.name, "warning: no client can commit, because the leader") == exitClean {
		t.Error("the status is healthy")
	}
	s.start(leader.name, nil).awaitLine("zeoraid: ready: zeo")
	commitOne(t, s.ports[leader.name+" zeo"], 1)
}

func TestClusterOfReadOnlyHostsIsHealthy(t *testing.T) {
	t.Parallel()
	s := newSite(t, 222)
	s.start("one", readOnlyHost)
	s.start("two", readOnlyHost)
	awaitCondition(t, "a healthy status with a note", func() bool {
		status, out, _ := runCommand(t, "status", "-admin", s.ports["one admin"])
		return status == exitClean && strings.Contains(out, "note: no client can commit")
	})
	runExpecting(t, exitClean, "is now the leader", "switchover", "-admin", s.ports["one admin"])
}

func TestSwitchoverWaitsOnlyForAHostThatRuns(t *testing.T) {
	t.Parallel()
	s := newSite(t, 223)
	election := s.election.Another()
	var heardFrom atomic.Pointer[time.Time]
	election.On(func(call string) clustertest.Fault {
		from := heardFrom.Load()
		isSilent := from == nil || time.Now().Before(*from)
		return clustertest.Fault{Fails: isSilent && (call == "Attend" || call == "Take")}
	})
	one := s.start("one", nil)
	s.start("two", func(o *daemon.Options) {
		o.Election = func(*config.Cluster) (cluster.Election, error) { return election, nil }
	})
	s.awaitStatus("one", "optimal")
	runExpecting(t, exitFindings, "its heartbeat has not arrived", "switchover", "two", "-admin", s.ports["one admin"])
	heardFrom.Store(new(time.Now().Add(time.Second)))
	runExpecting(t, exitClean, "is now the leader", "switchover", "-admin", s.ports["one admin"])

	one.stop()
	s.awaitStatus("two", "host one is down")
	runExpecting(t, exitFindings, `host "one" is not running`, "switchover", "one", "-admin", s.ports["two admin"])
}
