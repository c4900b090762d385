package admin_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/setup/diagnosis"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// topology describes a cluster that host one leads. Its lists are host names, separated by spaces.
type topology struct {
	hosts, backends            string // the backend of host one is named disk-one
	down, faulty, neverLead    string
	disabled                   string // hosts whose backends are disabled
	failed                     string // hosts whose backends have failed
	writeQuorum, startQuorum   int
	obstacle, warning, etcdErr string
	critical                   string // why the loss of some host would stop commits
	misplaced                  bool
	zeo                        admin.ZEOServer
}

type obstructedHost struct {
	*fakeHost
	site topology
}

func (h obstructedHost) CriticalHost() (string, bool) { return h.site.critical, h.site.misplaced }

func (h obstructedHost) FailoverObstacle() string { return h.site.obstacle }

// Warning adds an obstacle to the warning "reworded".
func (h obstructedHost) Warning() diagnosis.Report {
	if h.site.warning != "reworded" {
		return h.fakeHost.Warning()
	}
	return diagnosis.Report{Text: "reworded", Obstacle: "etcd is full", Brief: "reworded"}
}

// leader returns the admin server of host one.
func (v topology) leader(t *testing.T) *admin.Server {
	t.Helper()
	cfg := raidstorage.Config{Membership: &raidstorage.MemoryRegister{}, WriteQuorum: v.writeQuorum, StartQuorum: v.startQuorum, CountStale: v.startQuorum == 0}
	cfg.AutoRecover = raidstorage.AutoRecoverOff
	stores := make(map[string]*memstorage.Storage)
	for host := range strings.FieldsSeq(v.backends) {
		stores[host] = memstorage.New(host)
		cfg.Backends = append(cfg.Backends, raidstorage.Backend{Name: "disk-" + host, Place: "/srv/Data.fs on " + host,
			Open: func(context.Context) (raidstorage.Storage, error) { return stores[host], nil }})
	}
	mirror, err := raidstorage.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { mirror.Close() })
	for host := range strings.FieldsSeq(v.disabled) {
		if err := mirror.Disable(t.Context(), "disk-"+host, ""); err != nil {
			t.Fatal(err)
		}
	}
	for host := range strings.FieldsSeq(v.failed) {
		stores[host].Close()
		storagetest.Commit(t, mirror, map[raidstorage.OID]string{0: host})
	}
	st := cluster.Status{Role: cluster.Leads, Leader: cluster.Leader{Host: cluster.Host{Name: "one"}, Term: 7, Led: time.Now()}, LeaseLeft: time.Second, Err: v.etcdErr}
	for name := range strings.FieldsSeq(v.hosts) {
		in := func(list string) bool { return slices.Contains(strings.Fields(list), name) }
		h := cluster.Host{Name: name, NeverLeads: in(v.neverLead)}
		if in(v.faulty) {
			h.Fault = "disk full"
		}
		if !in(v.down) {
			st.Hosts = append(st.Hosts, h)
		}
	}
	settings := admin.Config{Mirrors: map[string]*raidstorage.Mirror{"main": mirror}, Host: "one", Hosts: strings.Fields(v.hosts),
		Cluster: obstructedHost{&fakeHost{status: st, warning: v.warning}, v}}
	if v.zeo != nil {
		settings.ZEO, settings.Server = v.zeo, v.zeo.Status
	}
	s, err := admin.New(settings)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Shutdown(context.Background()) })
	return s
}

func responseTo(t *testing.T, s *admin.Server, path string) string {
	w := newRecorder()
	s.Handler().ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "http://localhost"+path, nil))
	return w.Body.String()
}

func TestLeaderReportsWhyItsLossWouldNotBeSurvived(t *testing.T) {
	t.Parallel()
	const two, three = "one two", "one two three"
	for _, test := range []struct {
		site     topology
		want     string
		byConfig bool
	}{
		{topology{hosts: three, backends: two}, "", false},
		{topology{hosts: three, backends: two, down: "three"}, "", false}, // with an external etcd
		{topology{hosts: three, backends: three, disabled: "one"}, "", false},
		{topology{hosts: three, backends: two, warning: "etcd is half full, and failover is not possible once it is full"}, "", false},
		{topology{hosts: three, backends: two, down: "three", obstacle: "no majority"}, "no majority", false},
		{topology{hosts: three, backends: two, down: "two"}, "host two is down, so mirror main would have no in-sync backend", false},
		{topology{hosts: three, backends: two, disabled: "two"}, "backend disk-two on host two is not in sync, so mirror main would have no in-sync backend", false},
		{topology{hosts: three, backends: three, down: "three"}, "host three is down, so mirror main would miss its write quorum of 2", false},
		{topology{hosts: three, backends: three, down: "three", writeQuorum: 1, startQuorum: 2}, "host three is down, so mirror main would miss its start quorum of 2", false},
		{topology{hosts: three, backends: two, faulty: "two", neverLead: "three"}, "host two cannot serve clients", false},
		{topology{hosts: three, backends: two, etcdErr: "timeout"}, "host one cannot reach etcd", false},
		{topology{hosts: three, backends: two, warning: "reworded"}, "etcd is full", false},
		{topology{hosts: "one", backends: "one"}, "the cluster has only one host", true},
		{topology{hosts: two, backends: two, neverLead: "two"}, "host two is configured never to lead", true},
		{topology{hosts: two, backends: two, obstacle: present.TwoVoters}, present.TwoVoters, true},
		{topology{hosts: two, backends: two, obstacle: "port in use"}, "port in use", false},
		{topology{hosts: three, backends: "one"}, "only host one has a full backend of mirror main", true},
		{topology{hosts: three, backends: two, writeQuorum: 2}, "mirror main needs 2 backends, but has only 1 without host one", true},
		{topology{hosts: three, backends: two, critical: "two has too many", misplaced: true}, "two has too many", false},
		{topology{hosts: two, backends: two, neverLead: "two", critical: "two has too many", misplaced: true}, "two has too many", false},
		{topology{hosts: three, backends: two, critical: "two is needed"}, "two is needed", true},
		{topology{hosts: three, backends: two, critical: "two is needed", etcdErr: "timeout"}, "host one cannot reach etcd", false},
	} {
		s := test.site.leader(t)
		if c := s.Status().Cluster; c.NoFailover != test.want || c.NoFailoverByConfig != test.byConfig {
			t.Errorf("%+v: %q, %v; want %q, %v", test.site, c.NoFailover, c.NoFailoverByConfig, test.want, test.byConfig)
		}
		metrics, value := responseTo(t, s, "/metrics"), map[bool]string{false: "0", true: "1"}
		for _, want := range []string{"\nzeoraid_failover_possible " + value[test.want == ""], "\nzeoraid_failover_configured " + value[!test.byConfig]} {
			if !strings.Contains(metrics, want) {
				t.Errorf("%+v: the metrics lack %s", test.site, want)
			}
		}
		top, _, _ := strings.Cut(responseTo(t, s, "/"), `class="tiles"`)
		if strings.Contains(top, "Failover is not possible: "+test.want) != (test.want != "") || test.want != "" && strings.Contains(top, `data-tone="well"`) != test.byConfig {
			t.Errorf("%+v: the page begins with\n%s", test.site, top)
		}
	}
}
