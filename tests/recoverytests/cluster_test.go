//go:build interop && linux

package recoverytests

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestClusterReturnsToAnEarlierTimeAndBack(t *testing.T) {
	s := newSite(t, threeBackends)
	at, state := s.mark()
	leader, standby, _ := s.roles()
	line := s.find(`on host `+standby.name+`, to restore, run: (.*)`, standby.run(restore+" -at "+at))
	leader.refuse(line, "this machine is host "+leader.name+"(?s:.*)on host "+standby.name+", run: .* -host "+standby.name)
	standby.restoreAndReturn(line, state)
}

func TestLostClusterIsRestoredFromItsBackups(t *testing.T) {
	s := newSite(t, threeBackends)
	archived, since := s.lose(s.hosts...)
	s.hosts[0].replace()
	s.hosts[1].wipe()
	s.hosts[1].run(restore + " -yes")
	s.hosts[2].replace()
	s.startAll()
	s.expect(archived, since)
	s.awaitHealthy()
	s.awaitBackup()
}

// rejoin starts a host that has missed a refounding, and runs the same command there. If only this host has some
// transactions, the operator must also agree to set them aside.
func (h *host) rejoin() {
	h.start("")
	h.awaitStatus(h.name, true)
	h.find("check the status", h.run(restore+" -yes"))
	for _, db := range databases() {
		h.await("the resync of "+db, func() error {
			var status struct{ Mirrors []admin.Mirror }
			body, err := h.status()
			if err := cmp.Or(err, json.Unmarshal(body, &status)); err != nil {
				return err
			}
			for _, m := range filter(status.Mirrors, func(m admin.Mirror) bool { return m.Name == db }) {
				if slices.Contains(m.Membership.InSync, h.name) {
					return nil
				} else if strings.Contains(fmt.Sprint(m.Backends), "has diverged") {
					h.spawn(root, "zeoraid recover -config zeoraid.conf -rollback -mirror "+db+" "+h.name).wait() // refused while one runs
				}
			}
			return errors.New(string(body))
		})
	}
}

// With three backends, the survivor commits only because the quorum starts at one (rule O11).
func TestSurvivorOfALostMajorityKeepsEveryCommit(t *testing.T) {
	t.Parallel()
	for role, hosts := range map[string]layout{"leader": threeBackends, "standby": withWitness} {
		t.Run(role, func(t *testing.T) {
			s := newSite(t, hosts)
			s.mark()
			survivor, old, third := s.roles()
			if role == "standby" {
				survivor, old = old, survivor
			}
			kill(old, third)
			survivor.refuse(restore+" -yes -from main/offsite", "most hosts do not answer")
			survivor.run(restore + " -yes")
			s.expectUnchanged()
			old.rejoin()
			third.replace()
			s.awaitHealthy()
			s.expectUnchanged()
			s.awaitBackup()
		})
	}
}

// The operator replaces the lost hosts first, and then asks the survivor what is wrong.
func TestSurvivorAmongEmptyHostsNamesTheWayOut(t *testing.T) {
	s := newSite(t, withWitness)
	s.mark()
	survivor, old, third := s.roles()
	kill(old, third)
	old.replace()
	third.replace()
	survivor.awaitStatus("too many hosts have no member data", true)
	survivor.run(restore + " -yes")
	s.awaitHealthy()
	s.expectUnchanged()
}

func TestClusterIsRestoredIfOnlyTheWitnessSurvives(t *testing.T) {
	s := newSite(t, withWitness)
	old, replaced, witness := s.hosts[0], s.hosts[1], s.hosts[2]
	archived, since := s.lose(old, replaced)
	replaced.replace()
	replaced.awaitStatus(replaced.name, true)
	witness.spawn(root, restore+" -yes").follow()
	s.expect(archived, since)
	old.rejoin()
	s.awaitHealthy()
	s.expectUnchanged()
	s.recoverAll(old) // only that host has what was not archived
	s.awaitBackup()
}

// The data of etcd returns from an old backup, and the host with the latest commits stays down during the restore.
func TestRestoreAfterAnOldEtcdBackupLosesOnlyTheCommitsOfAnAbsentHost(t *testing.T) {
	s := newSite(t, withWitness)
	s.awaitBackup()
	stop(s.hosts...)
	for _, h := range s.hosts {
		testutil.Shell(t, "cd '"+h.dir+"' && cp -a data/state/main/etcd old-etcd")
	}
	s.startAll()
	absent, survivor, witness := s.roles()
	s.awaitBackup()
	for _, db := range databases() {
		s.denyArchive(db, true)
	}
	s.awaitCommits()
	resume := s.pause()
	shared := maps.Clone(s.current)
	stop(survivor)
	resume()
	s.awaitCommits()
	kill(absent, witness)
	since := time.Now()
	for _, db := range databases() {
		s.denyArchive(db, false)
	}
	for _, h := range []*host{survivor, witness} {
		testutil.Shell(t, "cd '"+h.dir+"' && rm -r data/state/main/etcd && mv old-etcd data/state/main/etcd")
		h.start("")
	}
	survivor.awaitStatus("may have been restored from an old backup", true)
	survivor.run(restore + " -yes")
	if old := s.expect(shared, since); len(old.without(s.current)) == 0 {
		t.Error("the absent host had no commits of its own")
	}
}

func TestServerBecomesAClusterAndAdoptMayStay(t *testing.T) {
	s := newSite(t, standalone)
	one := s.hosts[0]
	stop(one)
	for _, name := range []string{"two", "three"} {
		s.hosts = append(s.hosts, s.newHost(name))
	}
	s.install()
	one.start("-adopt")
	s.startAll()
	s.startClients()
	s.awaitHealthy()
	s.expectUnchanged()
	stop(one)
	s.awaitCommits()
	one.start("-adopt")
	s.awaitHealthy()
	s.expectUnchanged()
	s.awaitBackup()
}

// A host returns with a restore that was prepared before other hosts committed (rule O2).
func TestStaleDecisionIsSuspendedWithAWarning(t *testing.T) {
	s := newSite(t, threeBackends)
	at, _ := s.mark()
	leader, late, third := s.roles()
	stop(s.hosts...)
	late.run(restore + " -yes -at " + at)
	leader.start("")
	third.start("")
	s.awaitCommits()
	late.start("")
	const warning = "a restore was not applied"
	late.awaitStatus(warning, true)
	s.awaitHealthy()
	s.expectUnchanged()
	late.run(s.find(`to withdraw the earlier restore, run: (.*)`, late.run(restore)))
	late.awaitStatus(warning, false)
	s.expectUnchanged()
}

// The next leader must not serve a site of which only one database is restored (rule O3).
func TestAnotherHostFinishesTheRestoreOfALostOne(t *testing.T) {
	s := newSite(t, withWitness)
	at, state := s.mark()
	leader, standby, _ := s.roles()
	since := time.Now()
	line := restore + " -yes -from main/offsite -from catalog/offsite -at " + at
	leader.interrupt(root, line, step{file: "BACKEND/catalog/Data.fs.installing", nth: 2}).kill()
	kill(leader)
	lost := time.Now()
	standby.awaitStatus("has not finished a restore", true)
	for _, c := range s.clients {
		if c.committedSince(lost) == nil {
			t.Fatalf("host %s commits during an unfinished restore", c.host.name)
		}
	}
	status, err := standby.status()
	testutil.Must(t, err)
	standby.run(s.find(`if it is lost, [^:]*: (zeoraid restore [-\w./ ]+)`, string(status)) + " -yes")
	s.expect(state, since)
	// The plain command must not revive the old decision, even if no other host can object.
	stop(standby)
	leader.refuse(restore+" -yes", "committed since the unfinished restore")
	s.startAll()
	s.awaitDecided()
	s.awaitHealthy()
	s.expectUnchanged()
	s.recoverAll(standby)
}

func TestLeftoverRefoundRaisesAWarning(t *testing.T) {
	s := newSite(t, withWitness)
	leader, standby, witness := s.roles()
	kill(leader, standby, witness)
	leader.start("-refound")
	s.await("a forced switchover", func() error {
		if p := leader.spawn(root, "zeoraid switchover -config zeoraid.conf -force"); !p.wait() {
			return errors.New(p.Output())
		}
		return nil
	})
	s.expectUnchanged()
	stop(leader)
	leader.start("-refound")
	leader.awaitStatus("-refound is left over", true)
	s.expectUnchanged()
}
