//go:build long || interop

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/process/daemon"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/setup/diagnosis"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// forceOne has the effect of the flag -force of-one.
func forceOne(o *daemon.Options) {
	o.Started = o.Started.Trusting(func(*config.Mirror) []string { return []string{"of-one"} })
}

// commitStandalone runs host one as a standalone server, for one commit.
func (s *site) commitStandalone() storage.TID {
	t := s.t
	alone := filepath.Join(s.dir, "alone.conf")
	text := fmt.Sprintf("<zeo>\n  address 127.0.0.1:0\n</zeo>\n<admin>\n  address 127.0.0.1:0\n</admin>\n<raidstorage 1>\n  state-dir %s\n"+
		"  <filestorage of-one>\n    path %s/Data.fs\n    blob-dir %[2]s/blobs\n  </filestorage>\n</raidstorage>\n", s.stateDir("one"), filepath.Join(s.dir, "one"))
	if err := os.WriteFile(alone, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	before, end := startServer(t, "serve", "-config", alone)
	tid := commitOne(t, before.zeo, 1)
	end()
	if status := before.exitStatus(t); status != exitClean {
		t.Fatalf("exit status %d:\n%s", status, before.log)
	}
	return tid
}

func TestAdoptedServerCommitsUntilTheOtherHostsAreFilled(t *testing.T) {
	t.Parallel()
	s := newChangingSite(t, 234)
	s.commitStandalone()
	s.install(s.all, "two", "three")
	one := s.site.start("one", func(o *daemon.Options) { o.Adopt = true })
	s.awaitStatus("one", "the write quorum is 1 instead of 2")
	commitOne(t, s.ports["one zeo"], 2)
	s.start("two")
	s.awaitStatus("one", "2 of 3 backends in sync")
	one.stop()
	s.awaitStatus("two", "led by two")
	s.awaitStatus("two", "the write quorum is 1 instead of 2")
	commitOne(t, s.ports["two zeo"], 3)
	s.site.start("one", nil)
	s.start("three")
	awaitCondition(t, "the default write quorum", func() bool {
		status, out, _ := runCommand(t, "status", "-json", "-admin", s.ports["two admin"])
		return status == exitClean && strings.Contains(out, `"write_quorum":2`)
	})
}

// A standalone server becomes the first host of a cluster, and keeps its membership record.
func TestAServerThatWasAloneIsAdopted(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2)
	tid := s.commitStandalone()

	refused := s.start("one", nil)
	var here *running.RecordHereError
	if err := <-refused.ended; !errors.As(err, &here) || !strings.Contains(err.Error(), "run once: zeoraid serve -adopt") {
		t.Fatalf("without -adopt: %v", err)
	}
	adopt := func(o *daemon.Options) { o.Adopt = true }
	one := s.start("one", adopt)
	one.awaitLine("zeoraid: host one")
	s.start("two", nil)
	s.awaitStatus("one", "standing by")
	if status := s.awaitStatus("one", "2 of 2 backends in sync; led by "); status != exitClean {
		t.Errorf("the exit status is %d", status)
	}
	one.stop()
	s.awaitStatus("two", "led by two")
	wantOne(t, s.ports["two zeo"], 1, tid)
	s.start("one", adopt) // the flag stays in a unit file, with nothing left to adopt
	s.awaitStatus("one", "2 of 2 backends in sync; led by two")
}

// Versions up to 0.7 have left the referrers in the state directory of the converted host, which may never lead again.
func TestStandbyHandsOverTheReferrersOfAnEarlierConversion(t *testing.T) {
	t.Parallel()
	s := newSite(t, 247)
	leader, standby := s.startBoth()
	address := s.ports[leader.name+" zeo"]
	pairClient{client(t, address)}.set(t, 0, "root")
	tid := commitOne(t, address, 77) // only the missing database refers to it
	pairClient{client(t, address)}.set(t, 0, "later")
	standby.stop()
	s.awaitStatus(leader.name, "1 of 2 backends in sync") // otherwise the next check could fail the backend during the pack
	note := filepath.Join(s.stateDir(standby.name), "referrers.json")
	text, err := statefile.Encode(json.RawMessage(`{"other":{"held":1}}`))
	testutil.Must(t, err, os.WriteFile(note, text, 0o600))

	standby = s.start(standby.name, nil)
	awaitCondition(t, "the handover", func() bool { _, err := os.Stat(note + ".adopted"); return err == nil })
	s.awaitStatus(leader.name, "2 of 2 backends in sync")
	pack := func(status int, want string) {
		pairClient{client(t, address)}.set(t, 0, "before a pack")
		runExpecting(t, status, want, "pack", "-yes", "-admin", s.ports[leader.name+" admin"])
	}
	pack(exitClean, "storage other")
	wantOne(t, address, 77, tid)

	standby.stop()
	leader.stop()
	leader, _ = s.startBoth()
	address = s.ports[leader.name+" zeo"]
	pack(exitClean, "storage other")
	wantOne(t, address, 77, tid)
}

// If the only up-to-date replica is lost with its host, no host leads until an operator accepts the
// loss.
func TestLossOfTheOnlyInSyncHostNeedsAnOperator(t *testing.T) {
	t.Parallel()
	for n, how := range []string{"zeoraid switchover -force", "zeoraid serve -force of-one"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			testAcceptedLoss(t, newSite(t, 3+n), n > 0)
		})
	}
}

// testAcceptedLoss has an operator accept the loss, either when the host starts or through the admin API.
func testAcceptedLoss(t *testing.T, s *site, atStart bool) {
	one, two := s.start("one", nil), s.start("two", nil)
	s.awaitStatus("one", "2 of 2 backends in sync")
	s.awaitStatus("two", "standing by") // each host knows the other
	if status, out, errors := runContext(t.Context(), "switchover", "two", "-admin", s.ports["two admin"]); status != exitClean && !strings.Contains(errors, "leader") {
		t.Fatalf("switchover: %d, %s%s", status, out, errors)
	}
	s.awaitStatus("two", "led by two")
	kept := commitOne(t, s.ports["two zeo"], 1)
	one.stop()
	commitOne(t, s.ports["two zeo"], 2) // host one misses this commit
	s.awaitStatus("two", "1 of 2 backends in sync")
	two.stop()

	if atStart {
		one = s.start("one", forceOne)
	} else {
		one = s.start("one", nil)
		if status := s.awaitStatus("one", "no leader: this host could not lead: "); status != exitFindings {
			t.Errorf("the exit status is %d", status)
		}
		status, _, said := runContext(t.Context(), "recover", "of-two", "-admin", s.ports["one admin"])
		if status != exitUnknown || !strings.HasPrefix(said, "zeoraid recover: no leader: ") && !strings.HasPrefix(said, "zeoraid recover: taking over: ") {
			t.Errorf("recover: %d, %s", status, said)
		}
		if status, out, errors := runContext(t.Context(), "switchover", "-force", "-admin", s.ports["one admin"]); status != exitClean || out != "switchover: this host is now the leader\n" {
			t.Fatalf("switchover -force: %d, %s%s", status, out, errors)
		}
	}
	one.awaitLine("zeoraid: ready: zeo")
	wantOne(t, s.ports["one zeo"], 1, kept)
}

func TestFailoverWithOneCurrentAndOneStaleHost(t *testing.T) {
	t.Parallel()
	s := newSite(t, 40, "three")
	addKey(t, s.conf, "<host two>", "never-lead true")
	addKey(t, s.conf, "<host three>", "never-lead true")
	one, two, three := s.start("one", nil), s.start("two", nil), s.start("three", nil)
	s.awaitStatus("one", "3 of 3 backends in sync; led by one")
	s.awaitStatus("one", ", never leads: three two, nobody could take over")
	three.stop()
	s.awaitStatus("one", "2 of 3 backends in sync")
	acknowledged := commitOne(t, s.ports["one zeo"], 1)
	one.stop()
	s.awaitStatus("two", "no leader: this host is configured never to lead")
	two.stop()

	one = s.start("one", nil)
	s.awaitStatus("one", "taking over: host one opens the mirrors; before that, host one could not lead: ")
	s.start("three", nil)
	one.awaitLine("zeoraid: ready: zeo")
	s.awaitStatus("one", "2 of 3 backends in sync")
	wantOne(t, s.ports["one zeo"], 1, acknowledged)
	commitOne(t, s.ports["one zeo"], 2)
}

func TestLeadershipFollowsRolesAndDisks(t *testing.T) {
	t.Parallel()
	s := newSite(t, 41)
	addKey(t, s.conf, "<filestorage of-two>", "role async")
	s.start("two", nil).awaitLine("zeoraid: host two")
	s.start("one", nil)
	s.awaitStatus("one", "led by one")
	tid := commitOne(t, s.ports["one zeo"], 1)

	// A file in the place of the directory makes writes fail, also for root.
	tmp := filepath.Join(s.stateDir("one"), "tmp")
	for tries := 0; os.RemoveAll(tmp) != nil || os.WriteFile(tmp, nil, 0o600) != nil; tries++ {
		if tries == 10 { // a probe may recreate the directory in between
			t.Fatalf("cannot replace %s", tmp)
		}
	}
	s.awaitStatus("two", "led by two")
	if status := s.awaitStatus("two", "host one cannot serve clients: write in "+tmp); status != exitRecovering {
		t.Errorf("the exit status is %d", status)
	}
	wantOne(t, s.ports["two zeo"], 1, tid)
}

// A host was once started with -force, and the flag stayed. Other hosts lead and commit while it is
// down, and those commits are not discarded if it returns first. The flag applies again only after
// a start without it.
func TestForceLeftInAUnitFile(t *testing.T) {
	t.Parallel()
	for n, what := range []string{"the flag remains", "the flag remains, and the state directory is lost", "the flag is given again"} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			testForceLeft(t, newSite(t, 5+n), n == 1, n == 2)
		})
	}
}

func testForceLeft(t *testing.T, s *site, lost, again bool) {
	one := s.start("one", forceOne)
	s.awaitStatus("one", "led by one")
	two := s.start("two", nil)
	s.awaitStatus("one", "2 of 2 backends in sync")
	s.awaitStatus("two", "standing by")
	if status, out, errors := runContext(t.Context(), "switchover", "two", "-admin", s.ports["two admin"]); status != exitClean {
		t.Fatalf("switchover: %d, %s%s", status, out, errors)
	}
	s.awaitStatus("two", "led by two")
	kept := commitOne(t, s.ports["two zeo"], 1)
	one.stop()
	acknowledged := commitOne(t, s.ports["two zeo"], 2)
	s.awaitStatus("two", "1 of 2 backends in sync")
	two.stop()
	if lost {
		if err := os.RemoveAll(s.stateDir("one")); err != nil {
			t.Fatal(err)
		}
	}

	if again {
		one = s.start("one", nil)
		s.awaitStatus("one", "no leader: this host could not lead: ")
		one.stop()
		one = s.start("one", forceOne)
		one.awaitLine("zeoraid: ready: zeo")
		wantOne(t, s.ports["one zeo"], 1, kept)
		return
	}
	one = s.start("one", forceOne)
	s.awaitStatus("one", "no leader: this host could not lead: ")
	s.start("two", nil)
	s.awaitStatus("one", "2 of 2 backends in sync")
	s.awaitStatus("two", "2 of 2 backends in sync")
	one.stop()
	s.awaitStatus("two", "led by two")
	wantOne(t, s.ports["two zeo"], 2, acknowledged)
}

func TestStandbyWithAUnixAdminSocketReportsTheLeadersStatus(t *testing.T) {
	t.Parallel()
	s := newSite(t, 87)
	dir := testutil.ShortDir(t)
	names := []string{"one", "two"}
	for _, name := range names {
		s.ports[name+" admin"] = filepath.Join(dir, name)
	}
	for _, name := range names {
		s.start(name, nil)
	}
	for _, name := range names {
		s.awaitStatus(name, "standing by")
		if status := s.awaitStatus(name, "optimal: mirror 1: 2 of 2 backends in sync; led by "); status != exitClean {
			t.Errorf("host %s: exit status %d", name, status)
		}
	}
}

// warningElection is an election service with a warning.
type warningElection struct{ cluster.Election }

func (warningElection) Warning(context.Context) (diagnosis.Report, error) {
	return diagnosis.Report{Text: "an etcd member is down"}, nil
}

func TestEveryHostReportsAnEtcdWarning(t *testing.T) {
	s := newSite(t, 61)
	calls := filepath.Join(s.dir, "calls")
	script := "#!/bin/sh\necho \"$* $ZEORAID_WARNING $ZEORAID_REASON\" >>'" + calls + "'\n"
	conf, err := os.ReadFile(s.conf)
	if err == nil {
		err = os.WriteFile(calls+".sh", []byte(script), 0o700)
	}
	if err == nil {
		err = os.WriteFile(s.conf, []byte(strings.Replace(string(conf), "  state-dir", "  on-event "+calls+".sh\n  state-dir", 1)), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"one", "two"} {
		s.start(name, func(o *daemon.Options) {
			o.Election = func(*config.Cluster) (cluster.Election, error) { return warningElection{s.election.Another()}, nil }
		}).awaitLine("zeoraid: host " + name + ": members ")
	}
	t.Parallel() // only now, so that the 15 s until the alert overlap with the sequential tests
	for start := time.Now(); ; <-time.After(100 * time.Millisecond) {
		text, _ := os.ReadFile(calls)
		if strings.Count(string(text), "warning 1 etcd an etcd member is down\n") == 2 {
			break
		}
		if time.Since(start) > 2*time.Minute {
			t.Fatalf("on-event was called with\n%s", text)
		}
	}
}
