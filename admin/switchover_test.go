//go:build long

package admin_test

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
)

// Host two, whose admin API other hosts cannot reach, holds the leader lock for ten minutes first.
func TestSwitchoverReportsTheOutcomeOfASlowTakeover(t *testing.T) {
	t.Parallel()
	ledBy := func(name string, term uint64, failure string) cluster.Status {
		return cluster.Status{Role: cluster.StandsBy, Leader: cluster.Leader{Host: cluster.Host{Name: name, Failure: failure}, Term: term}}
	}
	locked, leads := ledBy("two", 8, ""), &admin.Cluster{Host: "two", Role: string(cluster.Leads)}
	for want, then := range map[string]struct {
		ours   cluster.Status
		theirs admin.Status
	}{
		"is now the leader":                  {locked, admin.Status{Cluster: leads}},
		"host two could not lead: stalled":   {ours: ledBy("one", 9, "host two could not lead: stalled")},
		"host two could not lead: no port":   {ours: cluster.Status{Role: cluster.NoLeader, Reason: "host two could not lead: no port", LeadFailed: true}},
		"host two could not lead: no key":    {locked, admin.Status{Cluster: &admin.Cluster{Role: string(cluster.NoLeader), Reason: "reworded", OwnFailure: "no key"}}},
		"failed: host one is the leader":     {ours: ledBy("one", 9, "")},
		"has not confirmed":                  {ours: locked},
		"main accepts no commits: no quorum": {locked, admin.Status{Cluster: leads, Mirrors: []admin.Mirror{{Name: "main", Condition: "failed", Reason: "no quorum"}}}},
	} {
		for _, body := range []string{`{}`, `{"host":"two"}`} {
			synctest.Test(t, func(t *testing.T) {
				end := time.Now().Add(10 * time.Minute)
				me := &fakeHost{status: cluster.Status{Role: cluster.Leads, Leader: ledBy("one", 7, "").Leader}}
				me.handOver = func(string) error {
					me.setStatus(locked)
					return nil
				}
				s, err := admin.New(admin.Config{Cluster: me, Host: "one", FetchStatus: func(context.Context, string) ([]byte, error) {
					if time.Now().Before(end) {
						return json.Marshal(admin.Status{Cluster: &admin.Cluster{Role: string(cluster.TakingOver)}})
					}
					me.setStatus(then.ours)
					return json.Marshal(then.theirs)
				}})
				if err != nil {
					t.Fatal(err)
				}
				defer s.Shutdown(t.Context())
				s.Lead(topology{hosts: "one two", backends: "one two"}.leader(t))
				w := newRecorder()
				q := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "http://localhost/lead", strings.NewReader(body))
				q.Header.Set("Content-Type", "application/json")
				s.Handler().ServeHTTP(w, q)
				if _, result, _ := strings.Cut(w.Body.String(), `"end"`); !strings.Contains(result, want) || time.Now().Before(end) {
					t.Errorf("%s: %v before the takeover ends, the result is %s; want %q", body, time.Until(end), result, want)
				}
			})
		}
	}
}
