package s3

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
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

func TestMetadataServiceDoesNotUseTheProxy(t *testing.T) {
	if role, _ := proxiedRole(t, ""); role.Client.Transport.(*http.Transport).Proxy != nil {
		t.Error("a proxy would answer with the role of its own machine")
	}
}
