package admin_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
)

// delayedHost is an admin.DelayedForcer that leads as soon as it is forced.
type delayedHost struct {
	*fakeHost
	forcedAfter atomic.Uint64
}

func (m *delayedHost) Lease() time.Duration { return 30 * time.Second }

func (m *delayedHost) ForceAfter(term uint64) {
	m.forcedAfter.Store(term)
	m.setStatus(cluster.Status{Role: cluster.Leads, Leader: cluster.Leader{Host: cluster.Host{Name: "one"}, Term: term + 1}})
}

func forceLead(ctx context.Context, t *testing.T, m admin.ClusterMember) (*admin.Server, string) {
	s, err := admin.New(admin.Config{Cluster: m, Host: "one", Hosts: []string{"one", "two"}})
	if err != nil {
		t.Fatal(err)
	}
	w := newRecorder()
	q := httptest.NewRequestWithContext(ctx, http.MethodPost, "http://localhost/lead/here", strings.NewReader("{}"))
	q.Header.Set("Content-Type", "application/json")
	s.Handler().ServeHTTP(w, q)
	return s, w.Body.String()
}

func TestForceWaitsForTheLeaseOfADeadLeader(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		expires, interrupted time.Duration
		want                 string
		forcedAfter          uint64
	}{
		"the lease expires":       {30 * time.Second, time.Hour, "this host is now the leader", 7},
		"the lease is renewed":    {5 * time.Minute, time.Hour, "host two is the leader and is still alive", 0},
		"the operator interrupts": {30 * time.Second, 5 * time.Second, "", 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				me := &delayedHost{fakeHost: &fakeHost{status: cluster.Status{Role: cluster.StandsBy, Leader: cluster.Leader{Host: cluster.Host{Name: "two"}, Term: 7}}}}
				time.AfterFunc(test.expires, func() { me.setStatus(cluster.Status{Role: cluster.NoLeader}) })
				ctx, cancel := context.WithTimeout(t.Context(), test.interrupted)
				defer cancel()
				s, answer := forceLead(ctx, t, me)
				defer s.Shutdown(t.Context())
				time.Sleep(10 * time.Minute)
				if !strings.Contains(answer, test.want) || me.forcedAfter.Load() != test.forcedAfter || me.wasForced() {
					t.Errorf("forced after term %d; the answer is %s", me.forcedAfter.Load(), answer)
				}
			})
		})
	}
}

func TestForceIsRefusedWithoutWaitingWhileTheLeaderServes(t *testing.T) {
	t.Parallel()
	h := newHosts(t)
	h.leads("two", h.at["two"])
	s, answer := forceLead(t.Context(), t, &delayedHost{fakeHost: h.members["one"]})
	defer s.Shutdown(t.Context())
	if !strings.Contains(answer, "omit -force to transfer leadership") {
		t.Errorf("the answer is %s", answer)
	}
}

func TestSwitchoverReturnsWhenTheNewLeaderIsReady(t *testing.T) {
	t.Parallel()
	const refusals = 3
	var probes atomic.Int64
	next := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if probes.Add(1) <= refusals {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	defer next.Close()
	h := newHosts(t)
	h.leads("one", h.at["one"])
	h.members["one"].handOver = func(name string) error {
		leader := cluster.Leader{Host: cluster.Host{Name: name, Admin: next.Listener.Addr().String()}}
		h.members["one"].setStatus(cluster.Status{Role: cluster.StandsBy, Leader: leader})
		return nil
	}
	if end, err := h.client("one").Lead(t.Context(), "two", nil); err != nil || end.Failure != nil {
		t.Fatalf("%+v, %v", end, err)
	}
	if got := probes.Load(); got <= refusals {
		t.Errorf("the switchover returned after %d probes, before the new leader was ready", got)
	}
}
