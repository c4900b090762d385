package main

import (
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/internal/text/release"
)

func TestHealthyStartShowsItsVersionAndNoFailure(t *testing.T) {
	t.Parallel()
	server, _ := startServer(t, serveArgs(t.TempDir())...)
	version := release.Parse("").String()
	for _, want := range []string{`"verdict":"ok"`, `"warnings":[]`, `"version":"` + version + `"`} {
		expectOutput(t, exitClean, want, "status", "-json", "-admin", server.admin)
	}
	details := runExpecting(t, exitClean, "", "details", "-admin", server.admin)
	if !strings.Contains(details, "running version: "+version) || !strings.Contains(details, "starting -> in sync") {
		t.Errorf("the details lack the version or the start:\n%s", details)
	}
	testutil.Eventually(t, time.Minute, time.Millisecond, "the log of the start", func() bool {
		return strings.Contains(server.log.String(), `from=starting state="in sync"`)
	})
	if log := server.log.String(); !strings.Contains(log, "version="+version) || strings.Contains(log, "failed") || strings.Contains(log, "degraded") {
		t.Errorf("the log lacks the version, or reports a failure:\n%s", log)
	}
}

func TestStatusShowsWhichHostsAreNotUpgraded(t *testing.T) {
	t.Parallel()
	st := &admin.Status{Version: "0.11.0", Cluster: &admin.Cluster{Hosts: []admin.ClusterHost{
		{Name: "one", Version: "0.11.0"}, {Name: "two", Version: "0.10.0"}, {Name: "three", State: "not there"},
	}}}
	if got := describeVersions(st); got != "running versions: 0.11.0 on one, 0.10.0 on two" {
		t.Error(got)
	}
	if got := describeVersions(new(admin.Status)); got != "running version: 0.10.0 or earlier" {
		t.Error(got)
	}
	if got := newJSONStatus(st).Verdict; got != "critical" {
		t.Errorf("a cluster without a leader has the verdict %q", got)
	}
}
