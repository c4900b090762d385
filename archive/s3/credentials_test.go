package s3

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// proxiedRole returns a role whose service is behind a proxy that refuses all requests, and the
// requests of that proxy. The role cannot connect to any other address.
func proxiedRole(t *testing.T, tokenFile string) (instanceRole, chan string) {
	requests := make(chan string, 10)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests <- r.Method + " " + r.Host
		w.WriteHeader(http.StatusForbidden)
	}))
	t.Cleanup(proxy.Close)
	for _, entry := range os.Environ() {
		if name, _, _ := strings.Cut(entry, "="); strings.HasPrefix(name, "AWS_") || strings.HasSuffix(strings.ToUpper(name), "_PROXY") {
			t.Setenv(name, "")
		}
	}
	t.Setenv("HTTPS_PROXY", proxy.URL)
	t.Setenv("AWS_WEB_IDENTITY_TOKEN_FILE", tokenFile)
	role := newInstanceRole(time.Minute)
	role.Endpoint = "https://service.invalid" // requests for a loopback address never use a proxy
	role.Client.Transport.(*http.Transport).DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		if address != proxy.Listener.Addr().String() {
			return nil, fmt.Errorf("direct connection to %s", address)
		}
		return new(net.Dialer).DialContext(ctx, network, address)
	}
	return role, requests
}

func TestWebIdentityUsesTheProxy(t *testing.T) {
	if os.Getenv("S3_TEST_CHILD") == "" { // a process reads HTTPS_PROXY only once
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), "S3_TEST_CHILD=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
		return
	}
	token := filepath.Join(t.TempDir(), "token")
	role, requests := proxiedRole(t, token)
	if _, err := role.RetrieveWithCredContext(nil); err == nil || errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), token) {
		t.Errorf("got %v, want an error that names the missing token file and is not a missing object", err)
	}
	if err := os.WriteFile(token, []byte("token"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := role.RetrieveWithCredContext(nil); len(requests) != 1 || <-requests != "CONNECT service.invalid:443" {
		t.Errorf("the request did not go to the proxy: %v", err)
	}
}

func TestMetadataServiceDoesNotUseTheProxy(t *testing.T) {
	if role, _ := proxiedRole(t, ""); role.Client.Transport.(*http.Transport).Proxy != nil {
		t.Error("a proxy would answer with the role of its own machine")
	}
}
