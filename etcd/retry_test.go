package etcd_test

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/etcd"
)

func TestErrorsOfOneMemberLeadToTheNextEndpoint(t *testing.T) {
	t.Parallel()
	endpoint := func(status int, body string) string {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { http.Error(w, body, status) }))
		t.Cleanup(server.Close)
		return server.URL
	}
	healthy := endpoint(http.StatusOK, `{"succeeded":true}`)
	for name, test := range map[string]struct {
		status      int
		body, final string
	}{
		"learner":           {400, `{"code":9,"message":"etcdserver: rpc not supported for learner"}`, ""},
		"learner, streamed": {200, `{"error":{"code":9,"message":"etcdserver: rpc not supported for learner"}}`, ""},
		"busy":              {429, `{"code":8,"message":"etcdserver: too many requests"}`, ""},
		"shutting down":     {408, `{"code":1,"message":"grpc: the client connection is closing"}`, ""},
		"busy proxy":        {503, `{"code":503,"message":"no healthy upstream"}`, ""},
		"full":              {429, `{"code":8,"message":"etcdserver: mvcc: database space exceeded"}`, "space exceeded"},
		"no permission":     {403, `{"code":7,"message":"etcdserver: permission denied"}`, "permission denied"},
	} {
		s, err := etcd.New(etcd.Options{Endpoints: []string{endpoint(test.status, test.body), healthy}, Cluster: "main", Lease: time.Minute})
		if err != nil {
			t.Fatal(err)
		}
		_, err = s.Leader(t.Context())
		if (err == nil) != (test.final == "") || err != nil && !strings.Contains(err.Error(), test.final) {
			t.Errorf("%s: got %v, want %q", name, err, test.final)
		}
	}
}
