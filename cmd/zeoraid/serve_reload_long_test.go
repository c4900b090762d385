//go:build long || interop

package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
)

// The successor was started with the new file, so its file has never matched the agreed configuration.
func TestRepeatingAReloadCompletesItAfterAFailover(t *testing.T) {
	t.Parallel()
	for announced := 1; announced <= 2; announced++ { // before and after the first mirror
		t.Run(fmt.Sprint(announced), func(t *testing.T) {
			t.Parallel()
			s := newChangingSite(t, 231+announced)
			s.addSecondMirror()
			s.install(s.without("three"), "one", "two")
			one, two := s.start("one"), s.start("two")
			s.awaitStatus("one", "led by one")
			// If the leader noticed the restart only during the reload, it would die as the last host in sync.
			s.wantCommand("one", exitClean, "", "disable", "of-two", "-mirror", "1")
			s.wantCommand("one", exitClean, "", "disable", "of-two", "-mirror", "2")
			two.stop()
			s.install(s.all, "one", "two")
			s.start("two")
			commitOne(t, s.ports["one zeo"], 1)
			s.wantCommand("one", exitClean, "", "recover", "-wait", "of-two", "-mirror", "1")
			s.wantCommand("one", exitClean, "", "recover", "-wait", "of-two", "-mirror", "2")
			notes, dead := 0, false
			s.elections["one"].On(func(call string) clustertest.Fault {
				fault := clustertest.Fault{Fails: dead}
				if call == "WriteNote" {
					notes++
				}
				dead = dead || call == "Describe" && notes >= announced
				return fault
			})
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
			s.awaitStatus("two", "led by two")
			s.wantCommand("two", exitClean, "mirror 2: add backend of-three", "reload")
			s.wantCommand("two", exitClean, "no changes", "reload")
		})
	}
}

func (s *changingSite) addSecondMirror() {
	_, mirror, _ := strings.Cut(s.all, "<raidstorage 1>")
	s.all += "<raidstorage 2>" + strings.NewReplacer("Data.fs", "Other.fs", "/blobs", "/other", "$(STATE)", "$(STATE)2").Replace(mirror)
}

func TestOneReloadChangesSeveralMirrorsOfACluster(t *testing.T) {
	t.Parallel()
	s := newChangingSite(t, 231)
	s.addSecondMirror()
	s.install(s.without("three"), "one", "two")
	s.start("one")
	s.start("two")
	s.awaitStatus("one", "led by one")
	for _, keys := range [][2]string{
		{"timeout 20", "timeout 20"}, {"write-quorum 1", "timeout 21"}, {"start-quorum 1", "start-quorum 1"}, // starts the agreement
		{"start-quorum 1\ntimeout 22", "start-quorum 1\ntimeout 22"}, {"", "start-quorum 1"},
	} {
		s.install(strings.NewReplacer("<raidstorage 1>", "<raidstorage 1>\n"+keys[0], "<raidstorage 2>", "<raidstorage 2>\n"+keys[1]).Replace(s.without("three")), "one", "two")
		s.wantCommand("one", exitClean, "mirror 2: ", "reload")
		s.wantCommand("one", exitClean, "no changes", "reload")
	}
}

func TestReloadedSitesSurviveAFailoverAndNeverPreventOne(t *testing.T) {
	t.Parallel()
	s := newChangingSite(t, 235)
	s.addSecondMirror()
	s.install(s.all, "one", "two", "three")
	s.start("one")
	two := s.start("two")
	s.start("three")
	s.awaitStatus("one", "led by one")
	switchTo := func(host string) {
		awaitCondition(t, "the switchover", func() bool { // a backend may still be catching up
			status, _, _ := runContext(t.Context(), "switchover", host, "-admin", s.ports[host+" admin"])
			return status == exitClean
		})
	}

	s.install(s.all+intranetSection, "one")
	s.install("<site intranet>\ndatabase catalog 2\ndatabase main 1\n</site>\n"+s.all, "two")
	s.wantCommand("one", exitClean, "add the declaration of storage 2", "reload")
	awaitCondition(t, "the standby's reload", func() bool { return strings.Contains(two.log.String(), "applied the leader's configuration") })
	s.awaitStatus("one", "the <site> sections of host three differ")
	switchTo("two")
	s.wantCommand("two", exitClean, "no changes", "reload")
	switchTo("three")
	s.awaitStatus("three", "the <site> sections of host one and host two differ")
}
