package config_test

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/etcd"
)

func TestHostFollowsAChangeOfItsEtcdPassword(t *testing.T) {
	t.Parallel()
	var valid atomic.Value   // the password, which also serves as the token
	var lasting atomic.Value // a former token that still works
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var login struct{ Password string }
		_ = json.NewDecoder(r.Body).Decode(&login) // other requests have none
		switch token := r.Header.Get("Authorization"); {
		case login.Password == valid.Load():
			io.WriteString(w, `{"token":"`+login.Password+`"}`)
		case login.Password != "":
			http.Error(w, `{"code":3,"message":"invalid user ID or password"}`, http.StatusBadRequest)
		case token != valid.Load() && token != lasting.Load():
			http.Error(w, `{"code":16,"message":"invalid auth token"}`, http.StatusUnauthorized)
		default:
			io.WriteString(w, "{}")
		}
	}))
	t.Cleanup(server.Close)
	dir := t.TempDir()
	path := saveSecret(t, dir, "password", "first\n")
	cluster := config.Cluster{Name: "main", Etcd: config.Etcd{URLs: []string{server.URL}, User: "me", PasswordFile: path}}
	election, err := config.Election(&cluster)
	if err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct{ file, etcd, failure string }{
		{"second", "first", ""},
		{"second", "second", ""},
		{"second", "third", "invalid user ID or password"},
		{"", "third", "invalid user ID or password"},
		{"third", "third", ""},
	} {
		if err := os.WriteFile(path, []byte(step.file), 0o600); err != nil {
			t.Fatal(err)
		}
		valid.Store(step.etcd)
		_, err := election.Hosts(t.Context())
		if (err == nil) != (step.failure == "") || err != nil && !strings.Contains(err.Error(), step.failure) {
			t.Errorf("%+v: %v", step, err)
		}
	}

	// etcd 3.4 keeps accepting some tokens of a former password.
	lasting.Store("third")
	valid.Store("fourth")
	saveSecret(t, dir, "password", "fourth\n")
	client := election.(*etcd.Election)
	if _, err := client.Warning(t.Context()); err != nil || client.Password() != "fourth" {
		t.Errorf("the password is %q after a health check (%v)", client.Password(), err)
	}
}
