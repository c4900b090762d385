//go:build long || interop

package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/process/daemon"
	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
)

// changingSite is a site of three hosts, each with its own copy of the file. Host one is preferred as
// the leader, and then host two.
type changingSite struct {
	*site
	all       string // the file with all hosts
	elections map[string]*clustertest.Election
}

func newChangingSite(t *testing.T, n int) *changingSite {
	s := &changingSite{site: newSite(t, n, "three"), elections: make(map[string]*clustertest.Election)}
	s.election = clustertest.New(time.Minute) // no lease expires by chance
	addKey(t, s.conf, "<host one>", "priority 3")
	addKey(t, s.conf, "<host two>", "priority 2")
	text, err := os.ReadFile(s.conf)
	if err != nil {
		t.Fatal(err)
	}
	s.all = string(text)
	return s
}

func (s *changingSite) without(host string) string {
	return regexp.MustCompile(`(?s)<host `+host+`>.*?</host>|<filestorage of-`+host+`>.*?</filestorage>`).ReplaceAllString(s.all, "")
}

func (s *changingSite) file(host string) string { return filepath.Join(s.dir, host+".conf") }

func (s *changingSite) install(text string, hosts ...string) {
	s.t.Helper()
	for _, host := range hosts {
		if err := os.WriteFile(s.file(host), []byte(text), 0o600); err != nil {
			s.t.Fatal(err)
		}
	}
}

func (s *changingSite) start(host string) *runningHost {
	return s.startWith(host, s.election.Another())
}

func (s *changingSite) startWith(host string, election *clustertest.Election) *runningHost {
	own := *s.site
	own.conf, s.elections[host] = s.file(host), election
	h := own.start(host, func(o *daemon.Options) {
		o.Election = func(*config.Cluster) (cluster.Election, error) { return election, nil }
	})
	h.awaitLine("zeoraid: host " + host)
	return h
}

// wantCommand runs a command against a host, and checks its exit status and output.
func (s *changingSite) wantCommand(host string, status int, text string, args ...string) {
	s.t.Helper()
	got, out, errors := runContext(s.t.Context(), append(args, "-admin", s.ports[host+" admin"])...)
	if got != status || !strings.Contains(out+errors, text) {
		s.t.Fatalf("%v: exit status %d, want %d and %q:\n%s%s", args, got, status, text, out, errors)
	}
}
