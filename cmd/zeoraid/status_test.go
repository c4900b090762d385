package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/setup/diagnosis"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func TestStatusLineAndDetails(t *testing.T) {
	t.Parallel()
	c := newMirror(t, 0)
	storagetest.Commit(t, c.mirror, map[raidstorage.OID]string{0: "one"})
	url := serveAdmin(t, map[string]*raidstorage.Mirror{"main": c.mirror})
	status, out, errs := runContext(t.Context(), "status", "-admin", url)
	want(t, status, out, errs, "FILE", 0, "optimal: mirror main: 2 of 2 backends in sync | 'main_in_sync'=2;;;0;2\n", "")
	if err := c.mirror.Disable(t.Context(), "a", "disk | broken"); err != nil {
		t.Fatal(err)
	}
	storagetest.Commit(t, c.mirror, map[raidstorage.OID]string{0: "two"})
	status, out, errs = runContext(t.Context(), "status", "-admin", url)
	want(t, status, out, errs, "FILE", 2, "degraded: mirror main: 1 of 2 backends in sync, a disabled (a: disk / broken) | 'main_in_sync'=1;;;0;2\n", "")
	status, out, _ = runContext(t.Context(), "details", "-admin", url)
	for _, text := range []string{
		"mirror main: degraded", "backend a: disabled", "disk | broken", "zeoraid recover a -wait", "1 transaction, ", "in sync -> disabled",
		"backend b: in sync", c.mirror.Status().LastTID.String(), "epoch 2 ", "2 commits",
	} {
		if status != 2 || !strings.Contains(out, text) {
			t.Errorf("status %d, details do not contain %q:\n%s", status, text, out)
		}
	}
	status, out, _ = runContext(t.Context(), "details", "-json", "-admin", strings.TrimPrefix(url, "http://")) // as in the hints of the API
	var got admin.Status
	if err := json.Unmarshal([]byte(out), &got); err != nil || status != 2 {
		t.Fatalf("status %d: %v", status, err)
	}
	client, err := admin.Client{URL: url}.Status(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	got.Time, client.Time = time.Time{}, time.Time{}
	client.Mirrors[0].Warnings = []raidstorage.Warning{} // only the command prints an empty list
	if diff := cmp.Diff(&got, client); diff != "" {
		t.Errorf("JSON (got, want):\n%s", diff)
	}
}

// An asynchronous backend is reported with its lag, and does not affect the condition.
func TestStatusLineAndDetailsOfAFollower(t *testing.T) {
	t.Parallel()
	c := newMirror(t, 0)
	url := serveAdmin(t, map[string]*raidstorage.Mirror{"main": c.mirror})
	if err := c.mirror.Demote(t.Context(), "b"); err != nil {
		t.Fatal(err)
	}
	c.opens(func(*storagetest.FaultyStorage) error { return errors.New("connection refused") })
	c.backend("b").CutOff()
	storagetest.Commit(t, c.mirror, map[raidstorage.OID]string{0: "one"})
	events := c.mirror.Watch(t.Context())
	for c.mirror.Status().Backends[1].State != raidstorage.StateFailed {
		<-events
	}
	status, out, errs := runContext(t.Context(), "status", "-admin", url)
	// The backend is empty, so its lag in time is unknown.
	want(t, status, out, errs, "FILE", 0, "optimal: mirror main: 1 of 1 backend in sync, b failed, 1 transaction, 0.0 MiB behind | 'main_in_sync'=1;;;0;1 'main_b_lag'=U\n", "")
	status, out, _ = runContext(t.Context(), "details", "-admin", url)
	for _, text := range []string{"backend b: failed", "async, configured as full", "1 transaction, 0.0 MiB behind", "1 of 1 backend", "injected fault", "zeoraid recover b"} {
		if status != 0 || !strings.Contains(out, text) {
			t.Errorf("status %d, details do not contain %q:\n%s", status, text, out)
		}
	}
}

// warningHost is a leader whose etcd is nearly full.
type warningHost struct{}

func (warningHost) Status() cluster.Status {
	return cluster.Status{Role: cluster.Leads, Leader: cluster.Leader{Host: cluster.Host{Name: "one"}, Term: 1, Led: time.Now()}}
}

func (warningHost) HandOver(context.Context, string) error { return nil }

func (warningHost) Force() {}

func (warningHost) Warning() diagnosis.Report { return diagnosis.Report{Text: "etcd is nearly full"} }

func TestStatusWarnsOfEtcd(t *testing.T) {
	t.Parallel()
	c := newMirror(t, 1)
	s, err := admin.New(admin.Config{Mirrors: map[string]*raidstorage.Mirror{"main": c.mirror}, Cluster: warningHost{}, Host: "one", Hosts: []string{"one"}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Shutdown(context.Background()) })
	server := httptest.NewServer(s.Handler())
	t.Cleanup(server.Close)
	for _, command := range []string{"status", "details"} {
		if status, out, _ := runContext(t.Context(), command, "-admin", server.URL); status != exitRecovering || !strings.Contains(out, "etcd is nearly full") {
			t.Errorf("%s: %d, %s", command, status, out)
		}
	}
}

func TestStatusWithoutALeaderIncludesTheEtcdWarning(t *testing.T) {
	t.Parallel()
	got := noMirrorReason(&admin.Cluster{Role: string(cluster.NoLeader), Reason: "leader unknown: timeout", EtcdWarning: "etcd has no quorum"})
	if want := "no leader: leader unknown: timeout; warning: etcd has no quorum"; got != want {
		t.Errorf("status is %q, want %q", got, want)
	}
}

func TestAWarningReachesEveryOutput(t *testing.T) {
	t.Parallel()
	c := newMirror(t, 1)
	url := serveAdmin(t, map[string]*raidstorage.Mirror{"main": c.mirror})
	c.mirror.SetWarning(raidstorage.Warning{Kind: "slow", Backend: "a", Message: "slow |\n<b>disk", Hint: "replace it"})
	for args, want := range map[string]string{
		"status":       "optimal: mirror main: 2 of 2 backends in sync; warning: backend a: slow / <b>disk | 'main_in_sync'=2;;;0;2\n",
		"status -json": `"warnings":[{"kind":"slow","backend":"a","message":"slow | `,
		"details":      "backend a: slow | <b>disk (slow, since ",
	} {
		if status, out, _ := runContext(t.Context(), append(strings.Fields(args), "-admin", url)...); status != exitRecovering || !strings.Contains(out, want) {
			t.Errorf("%s: exit status %d, want 1 and %q in\n%s", args, status, want, out)
		}
	}
	for _, page := range [][2]string{
		{"/", "<h1>Operational, but there is 1 warning</h1>"},
		{"/", "Backend a: slow | &lt;b&gt;disk. Replace it."},
		{"/metrics", `zeoraid_warning{backend="a",kind="slow",mirror="main"} 1`},
		{"/metrics", `zeoraid_mirror_warnings{mirror="main"} 1`},
	} {
		r, err := http.Get(url + page[0])
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(r.Body)
		r.Body.Close()
		if err != nil || !strings.Contains(string(body), page[1]) {
			t.Errorf("%s lacks %q: %v\n%s", page[0], page[1], err, body)
		}
	}
	m := admin.Mirror{Name: "main", Condition: "optimal", Warnings: c.mirror.Status().Warnings}
	if got := renderTable(100, m, time.Now()); !strings.Contains(got, "\nwarning: backend a: slow") || !strings.HasSuffix(got, "\nreplace it\n") {
		t.Errorf("on a terminal:\n%s", got)
	}
	c.mirror.ClearWarning("slow", "a")
	if status, out, _ := runContext(t.Context(), "status", "-admin", url); status != exitClean {
		t.Errorf("after the warning was cleared: exit status %d, %s", status, out)
	}
}

func TestAnOptimalMirrorWithABackendInTroubleNeedsAttention(t *testing.T) {
	t.Parallel()
	now := time.Now()
	for name, c := range map[string]struct {
		backend admin.Backend
		want    bool
	}{
		"in sync":           {admin.Backend{State: "in sync"}, false},
		"last copy at risk": {admin.Backend{State: "in sync", Reason: "read-only file system"}, true},
		"replica opening":   {admin.Backend{Role: "async", State: "failed", Since: now}, false},
		"replica down":      {admin.Backend{Role: "async", State: "failed", Since: now.Add(-time.Minute)}, true},
		"replica disabled":  {admin.Backend{Role: "async", State: "disabled", Reason: "by an operator"}, false},
	} {
		if got := needsAttention(&admin.Status{Time: now, Mirrors: []admin.Mirror{{Backends: []admin.Backend{c.backend}}}}); got != c.want {
			t.Errorf("%s: needs attention is %v", name, got)
		}
	}
}

func TestDetailsNamesTheLockHolderWithoutAMirror(t *testing.T) {
	t.Parallel()
	const holder = `127.0.0.1:4711 (label "import")`
	s, err := admin.New(admin.Config{Server: func() map[string]zeoserver.Status {
		return map[string]zeoserver.Status{"1": {Waiting: 1, LockedSince: time.Now().Add(-time.Minute), LockHolder: holder}}
	}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Shutdown(context.Background()) })
	server := httptest.NewServer(s.Handler())
	t.Cleanup(server.Close)
	status, out, _ := runContext(t.Context(), "details", "-admin", server.URL)
	if status != exitUnknown || !strings.HasPrefix(out, "unknown: the server has no mirror\n") || !strings.Contains(out, holder) {
		t.Errorf("exit status %d:\n%s", status, out)
	}
}

func TestStatusLineReportsAnImpossibleFailoverAsAWarning(t *testing.T) {
	t.Parallel()
	const noQuorum = "etcd has no quorum, so failover is not possible"
	for want, c := range map[string]admin.Cluster{
		"; warning: failover is not possible: host two is down | ": {NoFailover: "host two is down"},
		" | ":                            {NoFailover: "one host", NoFailoverByConfig: true},
		"; warning: " + noQuorum + " | ": {NoFailover: "etcd has no quorum", EtcdWarning: noQuorum, EtcdObstacle: "etcd has no quorum"},
	} {
		st := &admin.Status{Cluster: &c}
		if got := summaryLine(st); !strings.HasSuffix(got, ", nobody could take over"+want) || needsAttention(st) == c.NoFailoverByConfig {
			t.Errorf("status is %q, want %q; it needs attention: %v", got, want, needsAttention(st))
		}
	}
	degraded := &admin.Status{Mirrors: []admin.Mirror{{Condition: "degraded"}}, Cluster: &admin.Cluster{NoFailover: "host two is down"}}
	if got := summaryLine(degraded); !strings.Contains(got, "; warning: failover is not possible: host two is down; led by ") {
		t.Errorf("the status of a degraded mirror is %q", got)
	}
}

func TestStatusLineSpellsOutASharedWarningOnce(t *testing.T) {
	t.Parallel()
	warnings := []raidstorage.Warning{{Kind: "host-fault", Message: "host two is full"}}
	got := summaryLine(&admin.Status{Mirrors: []admin.Mirror{{Name: "a", Warnings: warnings}, {Name: "b", Warnings: warnings}}})
	if strings.Count(got, "; warning: host two is full") != 1 || !strings.Contains(got, "; warning: host-fault, as for mirror a | ") {
		t.Errorf("status is %q", got)
	}
}
