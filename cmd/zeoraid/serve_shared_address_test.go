//go:build long

package main

import (
	"bytes"
	"net"
	"os"
	"strings"
	"testing"
	"time"
)

// switchTo makes next the leader, and checks that it serves at its ZEO address.
func (s *site) switchTo(next *runningHost) {
	s.t.Helper()
	s.awaitStatus(next.name, ", standing by: "+next.name+" | ")
	if status, out, errors := runContext(s.t.Context(), "switchover", next.name, "-admin", s.ports[next.name+" admin"]); status != exitClean {
		s.t.Fatalf("switchover: %d, %s%s", status, out, errors)
	}
	next.awaitLine("zeoraid: ready: zeo " + s.ports[next.name+" zeo"])
}

func (h *runningHost) awaitLog(text string) {
	h.t.Helper()
	for deadline := time.Now().Add(time.Minute); !strings.Contains(h.log.String(), text); <-time.After(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			h.t.Fatalf("host %s does not log %q", h.name, text)
		}
	}
}

func TestHostsShareAPortWithoutStandbysServe(t *testing.T) {
	t.Parallel()
	for i, source := range []string{"file", "environment"} {
		t.Run(source, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, 71+i)
			address, logged := s.ports["one zeo"], "has the same ZEO address"
			s.ports["two zeo"] = address
			if source == "file" {
				logged = "hosts share a ZEO address"
				text, err := os.ReadFile(s.conf)
				if err == nil {
					err = os.WriteFile(s.conf, bytes.Replace(text, []byte("$(ZEO)"), []byte(address), 1), 0o600)
				}
				if err != nil {
					t.Fatal(err)
				}
			}
			leader, standby := s.startBoth()
			tid := commitOne(t, address, 0)
			s.switchTo(standby)
			wantOne(t, address, 0, tid)
			leader.awaitLog(logged)
		})
	}
}

func TestAStandbyThatCannotListenTakesOver(t *testing.T) {
	t.Parallel()
	s := newSite(t, 73)
	leader, standby := s.startBoth()
	tid := commitOne(t, s.ports[leader.name+" zeo"], 0)
	standby.stop()
	other, err := net.Listen("tcp", s.ports[standby.name+" zeo"])
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	standby = s.start(standby.name, nil)
	standby.awaitLog("address already in use")
	s.awaitStatus(standby.name, "failover is not possible: another program uses the ZEO port of host "+standby.name)
	other.Close()
	s.switchTo(standby)
	wantOne(t, s.ports[standby.name+" zeo"], 0, tid)
}
