package main

import (
	"context"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/cluster"
)

// warned is a host that leads, and whose etcd will be full.
type warned struct{}

func (warned) Status() cluster.Status {
	return cluster.Status{Role: cluster.Leads, Leader: cluster.Leader{Host: cluster.Host{Name: "one"}, Term: 1, Led: time.Now()}}
}

func (warned) HandOver(context.Context, string) error { return nil }

func (warned) Force() {}

func (warned) Warning() string { return "etcd is nearly full" }

func TestStatusWarnsOfEtcd(t *testing.T) {
	t.Parallel()
	c := newMirror(t, 1)
	s, err := admin.New(admin.Config{Mirrors: map[string]*raidstorage.Mirror{"main": c.mirror}, Cluster: warned{}, Host: "one", Hosts: []string{"one"}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Shutdown(context.Background()) })
	server := httptest.NewServer(s.Handler())
	t.Cleanup(server.Close)
	for _, verb := range []string{"status", "details"} {
		if status, out, _ := controlVerbs(t.Context(), verb, "-admin", server.URL); status != exitRecovering || !strings.Contains(out, "etcd is nearly full") {
			t.Errorf("%s: %d, %s", verb, status, out)
		}
	}
}

func TestStatusWithoutALeaderIncludesTheEtcdWarning(t *testing.T) {
	t.Parallel()
	got := unserved(&admin.Cluster{Role: string(cluster.NoLeader), Reason: "leader unknown: timeout", EtcdWarning: "etcd has no quorum"})
	if want := "no leader: leader unknown: timeout; warning: etcd has no quorum"; got != want {
		t.Errorf("status is %q, want %q", got, want)
	}
}
