package etcd_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/hosts/etcd"
)

func TestInvalidOptions(t *testing.T) {
	t.Parallel()
	good := etcd.Options{Endpoints: []string{"http://127.0.0.1:2379/", "https://[::1]:2379"}, Cluster: "main", User: "u", Password: "p"}
	if _, err := etcd.New(good); err != nil {
		t.Fatal(err)
	}
	for want, change := range map[string]func(*etcd.Options){
		"no endpoint;":                       func(o *etcd.Options) { o.Endpoints = nil },
		"write it as http://HOST:2379":       func(o *etcd.Options) { o.Endpoints = []string{"127.0.0.1:2379"} },
		"endpoint 2 is not a valid etcd URL": func(o *etcd.Options) { o.Endpoints = []string{"http://a:2379", "http://:secret@"} },
		"set User and Password instead":      func(o *etcd.Options) { o.Endpoints = []string{"http://u:secret@a:2379"} },
		"name of the cluster is missing":     func(o *etcd.Options) { o.Cluster = "" },
		"a password is set without a user":   func(o *etcd.Options) { o.User, o.Password = "", "secret" },
		"invalid lease 1.5s":                 func(o *etcd.Options) { o.Lease = 1500 * time.Millisecond },
		"invalid lease -1s":                  func(o *etcd.Options) { o.Lease = -time.Second },
	} {
		o := good
		change(&o)
		_, err := etcd.New(o)
		if _, ok := errors.AsType[*raidstorage.InvalidError](err); !ok || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("got %v, want an *InvalidError with %q and no password", err, want)
		}
	}
}

// silent returns when the client has disconnected, which a server notices only after reading the
// body.
func silent(r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body)
	<-r.Context().Done()
}

// Errors name the endpoint, and never contain a password.
func TestErrorsNameTheEndpoint(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		answer func(w http.ResponseWriter, r *http.Request)
		want   string
	}{
		"not an etcd server": {func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "<html>\x1b", http.StatusNotFound) }, "check that the endpoint is etcd 3.4 or later"},
		"permission denied": {func(w http.ResponseWriter, _ *http.Request) {
			http.Error(w, `{"code":7,"message":"etcdserver: permission denied"}`, http.StatusForbidden)
		}, "etcdserver: permission denied"},
		"a wrong password": {func(w http.ResponseWriter, r *http.Request) {
			if strings.HasSuffix(r.URL.Path, "authenticate") {
				http.Error(w, `{"code":3,"message":"etcdserver: authentication failed, invalid user ID or password"}`, http.StatusBadRequest)
				return
			}
			http.Error(w, `{"code":16,"message":"etcdserver: invalid auth token"}`, http.StatusUnauthorized)
		}, "log in as me: etcdserver: authentication failed"},
		"invalid JSON":       {func(w http.ResponseWriter, _ *http.Request) { w.Write([]byte("hello")) }, "not valid JSON"},
		"oversized response": {func(w http.ResponseWriter, _ *http.Request) { w.Write(make([]byte, 5<<20)) }, "exceeds 4194304 bytes"},
		"connection closed":  {func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, "EOF"},
		"redirect":           {func(w http.ResponseWriter, r *http.Request) { http.Redirect(w, r, "/", http.StatusTemporaryRedirect) }, "307"},
		"no response":        {func(_ http.ResponseWriter, r *http.Request) { silent(r) }, "request timed out"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := httptest.NewServer(http.HandlerFunc(test.answer))
			t.Cleanup(server.Close)
			s, err := etcd.New(etcd.Options{Endpoints: []string{server.URL}, Cluster: "main", User: "me", Password: "secret", Lease: time.Second})
			if err != nil {
				t.Fatal(err)
			}
			_, err = s.Take(t.Context(), cluster.Host{Name: "one"}, cluster.AnyTerm)
			if err == nil {
				t.Fatal("Take succeeded, want an error")
			}
			for _, want := range []string{test.want, server.URL} {
				if !strings.Contains(err.Error(), want) {
					t.Errorf("got %q, want %q in it", err, want)
				}
			}
			if text := err.Error(); strings.Contains(text, "secret") || len(text) > 250 {
				t.Errorf("got %q, want a short text without the password", text)
			}
		})
	}
}

// Calls whose deadlines are too short to try the next endpoint still reach the working one
// eventually.
func TestShortCallsGetPastHungEndpoints(t *testing.T) {
	t.Parallel()
	var endpoints []string
	for _, response := range []http.HandlerFunc{
		func(_ http.ResponseWriter, r *http.Request) { silent(r) },
		func(_ http.ResponseWriter, r *http.Request) { silent(r) },
		func(w http.ResponseWriter, _ *http.Request) { w.Write([]byte(`{"succeeded":true}`)) },
	} {
		server := httptest.NewServer(response)
		t.Cleanup(server.Close)
		endpoints = append(endpoints, server.URL)
	}
	s, err := etcd.New(etcd.Options{Endpoints: endpoints, Cluster: "main", Lease: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	for i, endpoint := range endpoints {
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		if i == 2 {
			ctx = t.Context()
		}
		_, err := s.Leader(ctx)
		cancel()
		if i == 2 && err != nil || i < 2 && (!errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), endpoint)) {
			t.Errorf("call %d, to %s: %v", i, endpoint, err)
		}
	}
}

func TestCallsEndWithTheirContext(t *testing.T) {
	t.Parallel()
	asked := make(chan struct{}, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		asked <- struct{}{}
		silent(r)
	}))
	t.Cleanup(server.Close)
	s, err := etcd.New(etcd.Options{Endpoints: []string{server.URL}, Cluster: "main", Lease: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	go func() { <-asked; cancel() }()
	if _, err := s.Leader(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want context.Canceled", err)
	}
}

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

// With a distant member in the quorum, every endpoint is slow.
func TestSlowAnswerIsUsedAfterTheNextEndpointWasTried(t *testing.T) {
	t.Parallel()
	tried := make(chan struct{})
	slow := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		select {
		case <-tried:
			w.Write([]byte(`{"succeeded":true}`))
		case <-t.Context().Done():
		}
	}))
	t.Cleanup(slow.Close)
	dead := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		tried <- struct{}{}
		silent(r)
	}))
	t.Cleanup(dead.Close)
	s, err := etcd.New(etcd.Options{Endpoints: []string{slow.URL, dead.URL}, Cluster: "main", Lease: 4 * time.Second})
	if err == nil {
		_, err = s.Leader(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
}
