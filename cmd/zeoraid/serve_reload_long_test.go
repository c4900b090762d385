//go:build long

package main

import (
	"fmt"
	"testing"

	"github.com/zeoraid/raidstorage/cluster/clustertest"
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
			s.seats["one"].On(func(call string) clustertest.Fault {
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
