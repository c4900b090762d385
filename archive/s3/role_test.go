package s3_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func TestReplacedRoleIsUsedAfterOneRefusal(t *testing.T) {
	var role, fetches atomic.Int32
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fetches.Add(1)
		expiry := time.Now().Add(6 * time.Hour).UTC().Format(time.RFC3339)
		fmt.Fprintf(w, `{"AccessKeyId":"key","SecretAccessKey":"secret","Token":"%d","Expiration":%q}`, role.Load(), expiry)
	}))
	t.Cleanup(service.Close)
	for _, entry := range os.Environ() { // no other service may take precedence
		if name, _, _ := strings.Cut(entry, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	t.Setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", service.URL)

	for code, status := range map[string]int{"AccessDenied": http.StatusForbidden, "InvalidToken": http.StatusBadRequest} {
		cfg := mock(t, func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("X-Amz-Security-Token") != fmt.Sprint(role.Load()) {
				w.WriteHeader(status)
				io.WriteString(w, "<Error><Code>"+code+"</Code></Error>")
			}
		})
		cfg.AccessKeyID, cfg.SecretAccessKey = "", ""
		cfg.InstanceCredentials = true
		s := open(t, cfg)
		fetches.Store(0)
		if err := try(t.Context(), s, "Put"); err != nil {
			t.Fatal(err)
		}
		role.Add(1)
		expectFailure(t, "Put with the former role", try(t.Context(), s, "Put"), code)
		for range 3 {
			if err := try(t.Context(), s, "Put"); err != nil {
				t.Errorf("after %s: %v", code, err)
			}
		}
		if n := fetches.Load(); n != 2 {
			t.Errorf("the keys of two roles were fetched %d times", n)
		}
	}
}
