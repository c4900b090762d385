//go:build interop && linux

package failovertests

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/testkit/hosttest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// Without rule H24: The clients of a former leader read stale data and cannot commit, although its
// successor serves.
func TestCutOffLeaderReleasesItsClients(t *testing.T) {
	s := newSite(t, siteOptions{})
	leader, standby, witness := s.roles()
	leader.cutFrom(standby, witness)
	s.expectCommits(s.clients, 0)
	if _, err := leader.get("/servingz"); err == nil {
		t.Fatal("the former leader answers 200 at /servingz")
	}
	s.expectRecovery()
}

func TestLeaderWithoutEtcdKeepsServing(t *testing.T) {
	s := newSite(t, siteOptions{})
	leader, standby, _ := s.roles()
	leader.blockEtcd()
	standby.blockEtcd()
	s.expectCommits(s.clients, contractTime)
	_, err := leader.get("/servingz")
	testutil.Must(t, err)
	testutil.Must(t, leader.checkWarning(true))
	s.expectRecovery()
}

func TestVoteOfLostStandbyDoesNotBlockCommits(t *testing.T) {
	s := newSite(t, siteOptions{})
	_, standby, _ := s.roles()
	s.leaveVoted(standby, "1")
	standby.powerOff()
	s.expectCommits(s.clients, 0)
	s.expectRecovery()
}

func TestFailoverNeedsNoDNS(t *testing.T) {
	s := newSite(t, siteOptions{})
	leader, standby, _ := s.roles()
	s.setDNS(dnsSilent)
	s.expectCommits(s.clients, contractTime/3)
	leader.powerOff()
	s.expectCommits(s.clients, 0)

	// A host that starts during the outage can take over too.
	leader.start()
	s.await(recoveryTimeout, "a possible failover", func() error { return standby.checkWarning(false) })
	standby.powerOff()
	s.expectCommits(s.clients, 0)
	s.expectRecovery()
}

func TestOwnNameMayResolveToLoopback(t *testing.T) {
	s := newSite(t, siteOptions{threeBackends: true, loopbackNames: true})
	leader, _, _ := s.roles()
	leader.powerOff()
	s.expectCommits(s.clients, 0)
	s.expectRecovery()
}

func TestFailoverWorksWithDistantWitness(t *testing.T) {
	s := newSite(t, siteOptions{})
	_, _, witness := s.roles()
	witness.leadRaft()
	witness.delay(supportedRoundTrip)
	s.expectCommits(s.clients, contractTime)
	s.awaitHealthy().powerOff()
	s.expectCommits(s.clients, 0)
	s.expectRecovery()
}

func TestFaultyWitnessIsReportedAndKeepsTheLeader(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		options siteOptions
		fault   func(*host)
	}{
		"down":    {fault: (*host).powerOff},
		"distant": {fault: func(h *host) { h.delay(excessiveRoundTrip) }},
		"mtu":     {fault: (*host).dropLargePackets},
		"full":    {fault: (*host).fillDisk},
		"frozen":  {siteOptions{ext4: true}, (*host).freezeDisk},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, test.options)
			leader, _, witness := s.roles()
			_, before := s.leader()
			witness.leadRaft()
			test.fault(witness)
			began := time.Now()
			s.expectWarning(leader, witness)
			s.expectCommits(s.clients, max(0, contractTime-time.Since(began)))
			if now, after := s.leader(); now != leader || after.Cluster.Term != before.Cluster.Term {
				t.Fatalf("host %v leads in term %d, want %s in term %d", now, after.Cluster.Term, leader, before.Cluster.Term)
			}
			s.expectRecovery()
		})
	}
}

// The site is idle when the disk hangs, so no commit finds the hung backends. If they stayed in sync, the handover
// and the takeover would each wait for them.
func TestLeaderWithAHungDiskIsReplaced(t *testing.T) {
	s := newSite(t, siteOptions{ext4: true})
	leader, standby, _ := s.roles()
	resume := s.ledger.Pause()
	s.expectCommits(nil, 2*hosttest.CommitInterval)
	leader.freezeDisk()
	s.await(2*s.limit(), "the leader finds its backend hung in each database", func() error {
		log, err := os.ReadFile(leader.logPath())
		if found := bytes.Count(log, []byte(`state=suspect reason="backend `+leader.backend+": vote")); found < len(databases()) {
			return errors.Join(err, fmt.Errorf("the leader has found %d", found))
		}
		return nil
	})
	resume()
	s.expectCommits(standby.nearClients(), contractTime)
	s.await(recoveryTimeout, "a handover", func() error {
		if now, _ := s.leader(); now != standby {
			return fmt.Errorf("host %v leads", now)
		}
		return nil
	})
	s.expectRecovery()
}

func TestHostsServeReadsAfterRestartOnFullDisks(t *testing.T) {
	s := newSite(t, siteOptions{ext4: true})
	leader, standby, _ := s.roles()
	leader.fillDisk()
	standby.fillDisk()
	s.expectCommits(nil, contractTime/3)
	for _, h := range []*host{standby, leader} {
		h.stop()
		h.fillDisk() // takes the space that the server has released
		h.start()
	}
	s.await(2*s.limit(), "all commits are readable", func() error {
		if leader.audit() == nil {
			return nil
		}
		return standby.audit()
	})
	s.expectRecovery()
}

func TestRevertedMemberRejoins(t *testing.T) {
	s := newSite(t, siteOptions{})
	leader, standby, _ := s.roles()
	standby.snapshot()
	s.switchover(standby)
	s.switchover(leader)
	leader.leadRaft() // a new Raft leader would not know what the member has acknowledged
	standby.revert()
	standby.start()
	s.expectCommits(s.clients, 0)
	s.expectRecovery()
	if old := standby.stateFiles("etcd.old-*"); len(old) != 1 {
		t.Fatalf("the member has set aside %q, want one directory", old)
	}
	s.awaitHealthy().powerOff()
	s.expectCommits(s.clients, 0)
}

func TestRevertedMajorityRecoversOrNamesTheRemedy(t *testing.T) {
	s := newSite(t, siteOptions{})
	leader, standby, witness := s.roles()
	standby.snapshot()
	witness.snapshot()
	s.switchover(standby)
	s.switchover(leader)
	standby.revert()
	witness.revert()

	// The worst case: the reverted members have time to elect a Raft leader without the intact one.
	leader.blockEtcd()
	standby.start()
	witness.start()
	s.expectCommits(nil, contractTime/2)
	s.heal()

	healed, refound := time.Now(), false
	s.await(recoveryTimeout, "recovery or advice", func() error {
		line, _ := leader.statusLine()
		if refound = strings.Contains(line, "snapshot") && strings.Contains(line, "zeoraid restore"); refound {
			return nil
		}
		_, err := s.healthy()
		return errors.Join(err, allCommittedSince(s.clients, healed))
	})
	if refound {
		leader.restore()
	}
	s.expectRecovery()
}

// Without rule H26: The leader drops the standby from one database while the other exists only there, so no
// host can serve both.
func TestCutOffStandbyWithTheOnlyCopyOfOneDatabaseTakesOver(t *testing.T) {
	s := newSite(t, siteOptions{})
	leader, standby, _ := s.roles()
	_, err := leader.command("disable", "-mirror", "2", leader.backend)
	testutil.Must(t, err)
	voted := s.leaveVoted(standby, "2") // so that no later vote finds the backend unreachable
	leader.cutFrom(standby)
	t.Cleanup(background.Go(t.Context(), func(ctx context.Context) { _, _ = voted.Finish(ctx) })) // it may fail
	s.expectCommits(s.clients, contractTime/3)
	testutil.Must(t, standby.audit())
	s.await(recoveryTimeout, "a warning about the link", func() error {
		if line, _ := standby.statusLine(); !strings.Contains(line, "cannot connect to the cluster port of host "+leader.name) {
			return errors.New(line)
		}
		return nil
	})
}
