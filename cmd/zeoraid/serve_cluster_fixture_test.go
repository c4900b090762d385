package main

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/cluster/clustertest"
)

// site is a cluster of the hosts one and two, each with a file, on this machine.
type site struct {
	t        *testing.T
	dir      string
	conf     string
	election *clustertest.Seat
	ports    map[string]string // by host and listener
}

// awaitStatus waits until a host's status contains text, and returns the exit status.
func (s *site) awaitStatus(name, text string) int {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	again := time.NewTicker(50 * time.Millisecond)
	defer again.Stop()
	var last string
	for {
		status, out, errors := runContext(ctx, "status", "-admin", s.ports[name+" admin"])
		if strings.Contains(out, text) {
			return status
		}
		if ctx.Err() == nil || last == "" { // an interrupted command reports only the deadline
			last = out + errors
		}
		select {
		case <-again.C:
		case <-ctx.Done():
			s.t.Fatalf("the status of host %s lacks %q: %s", name, text, last)
		}
	}
}

// addKey adds a line to the section that begins with header in a configuration file.
func addKey(t *testing.T, path, header, line string) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err == nil {
		err = os.WriteFile(path, []byte(strings.Replace(string(text), header, header+"\n"+line, 1)), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
}
