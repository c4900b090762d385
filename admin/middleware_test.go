package admin_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// The server rejects foreign host names. With DNS rebinding, a browser would treat an attacker's
// page and the admin API as one origin.
func TestForeignHostNamesAreRejected(t *testing.T) {
	t.Parallel()
	address := serveNamed(t, "m", "b", admin.Config{})
	_, port, err := net.SplitHostPort(address)
	if err != nil {
		t.Fatal(err)
	}
	transport := new(http.Transport)
	defer transport.CloseIdleConnections()
	for host, want := range map[string]int{
		address: 200, "localhost:" + port: 200, "localhost": 200, "[::1]:" + port: 200,
		"thismachine:" + port: 200, // a name from /etc/hosts
		"example.org":         403, "example.org:" + port: 403, "127.0.0.1.example.org": 403, "localhost.example.org:" + port: 403, "2130706433.example": 403,
	} {
		for _, c := range []struct{ method, path string }{{"GET", "/"}, {"GET", "/status"}, {"GET", "/page/hour"}, {"POST", "/mirrors/m/verify"}, {"GET", "/metrics"}, {"GET", "/healthz"}, {"HEAD", "/readyz"}} {
			want := want
			if c.path == "/metrics" || c.path == "/healthz" || c.path == "/readyz" {
				want = 200 // monitoring has always been allowed any host name
			}
			q, err := http.NewRequestWithContext(t.Context(), c.method, "http://"+address+c.path, strings.NewReader("{}"))
			if err != nil {
				t.Fatal(err)
			}
			q.Host = host
			q.Header.Set("Content-Type", "application/json")
			r, err := transport.RoundTrip(q)
			if err != nil {
				t.Fatal(err)
			}
			text, err := io.ReadAll(r.Body)
			if err = errors.Join(err, r.Body.Close()); err != nil || r.StatusCode != want {
				t.Errorf("%s %s as %s: %s, want %d: %v", c.method, c.path, host, r.Status, want, err)
			}
			if want == 403 && !strings.Contains(string(text), "a reverse proxy must send") {
				t.Errorf("the response has no hint about reverse proxies: %s", text)
			}
		}
	}
}

// Host names are also checked on a Unix socket, which an SSH tunnel may expose.
func TestUnixSocketChecksHostNames(t *testing.T) {
	t.Parallel()
	path := filepath.Join(testutil.ShortDir(t), "control")
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	s, err := admin.New(admin.Config{})
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { served <- s.Serve(l) }()
	defer func() {
		if err := errors.Join(s.Shutdown(t.Context()), <-served); err != nil {
			t.Error(err)
		}
	}()
	transport := &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", path)
	}}
	defer transport.CloseIdleConnections()
	for url, want := range map[string]int{
		"http://x/": 200, "http://localhost:8180/status": 200, "http://127.0.0.1:8180/": 200, "http://[::1]/": 200, "http://example.org/metrics": 200,
		"http://example.org/": 403, "http://example.org:8180/status": 403, "http://127.0.0.1.example.org/": 403,
	} {
		q, err := http.NewRequestWithContext(t.Context(), "GET", url, nil)
		if err != nil {
			t.Fatal(err)
		}
		r, err := transport.RoundTrip(q)
		if err != nil {
			t.Fatal(err)
		}
		r.Body.Close()
		if r.StatusCode != want {
			t.Errorf("%s: %s, want %d", url, r.Status, want)
		}
	}
}

// Any number of incomplete requests exhausts neither the request slots nor the connections.
func TestIncompleteRequestsDoNotBlockOtherClients(t *testing.T) {
	t.Parallel()
	const limit = 4
	address := serveNamed(t, "m", "b", admin.Config{MaxRequests: 1, MaxConnections: limit})
	client := admin.Client{URL: address}
	var all []net.Conn
	for range 5 {
		for _, half := range []string{"", "GET /stat", "POST /mirrors/m/verify HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 100\r\n\r\n{"} {
			c, err := net.Dial("tcp", address)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			if _, err := io.WriteString(c, half); err != nil {
				t.Fatal(err)
			}
			all = append(all, c)
		}
		if _, err := client.Status(t.Context()); err != nil {
			t.Errorf("the status: %v", err)
		}
		if m, err := client.Do(t.Context(), "m", admin.OpVerify, admin.Request{}, nil); err != nil || m.Report == nil {
			t.Errorf("a verification: %+v, %v", m, err)
		}
	}
	for _, c := range all[:len(all)-limit] {
		c.SetReadDeadline(time.Now().Add(5 * time.Second)) // before incomplete requests time out
		if _, err := c.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("there are more than %d connections: %v", limit, err)
		}
	}
}

func TestShutdownDoesNotWaitForIncompleteRequests(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s, err := admin.New(admin.Config{})
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { served <- s.Serve(l) }()
	const withoutBody = "POST /reload HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{"
	for _, half := range []string{"", "GET /status HTTP/1.1\r\n", withoutBody} {
		c, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := io.WriteString(c, half); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := (&admin.Client{URL: l.Addr().String()}).Status(t.Context()); err != nil { // so the others were accepted
		t.Fatal(err)
	}
	grace, cancel := context.WithTimeout(t.Context(), 9*time.Second) // before incomplete requests time out
	defer cancel()
	if err := errors.Join(s.Shutdown(grace), <-served); err != nil {
		t.Errorf("shutdown: %v", err)
	}
}

// The server logs a warning if other machines can reach its address.
func TestAddressesOfOtherMachinesAreWarnedOf(t *testing.T) {
	t.Parallel()
	for address, warned := range map[string]bool{"127.0.0.1:0": false, "0.0.0.0:0": true} {
		var out bytes.Buffer
		s, err := admin.New(admin.Config{Logger: slog.New(slog.NewTextHandler(&out, nil))})
		if err != nil {
			t.Fatal(err)
		}
		tcp, err := net.ResolveTCPAddr("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		l := &elsewhere{newNetwork(), tcp} // nothing listens there
		l.Close()
		if err := s.Serve(l); err == nil {
			t.Error("Serve succeeded on a closed listener")
		}
		if got := strings.Contains(out.String(), "level=WARN"); got != warned {
			t.Errorf("%s: warned %v, want %v\n%s", address, got, warned, &out)
		}
		if err := s.Shutdown(t.Context()); err != nil {
			t.Error(err)
		}
	}
}

type elsewhere struct {
	*network
	at net.Addr
}

func (e *elsewhere) Addr() net.Addr { return e.at }

// The request goes to the handler, because an HTTP/1 server would strip the space after the scheme.
func TestEmptyTokenDoesNotExemptFromTheOriginChecks(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	for site, want := range map[string]int{"same-origin": http.StatusOK, "cross-site": http.StatusForbidden} {
		q := httptest.NewRequestWithContext(t.Context(), "POST", "http://localhost/mirrors/main/verify", strings.NewReader("{}"))
		q.RemoteAddr = "127.0.0.1:1234"
		q.Header.Set("Content-Type", "application/json")
		q.Header.Set("Authorization", "Bearer ")
		q.Header.Set("Sec-Fetch-Site", site)
		a := httptest.NewRecorder()
		r.server.Handler().ServeHTTP(a, q)
		if a.Code != want {
			t.Errorf("%s: status %d, want %d: %s", site, a.Code, want, a.Body)
		}
	}
}

// Without the token, a client can read but not modify. With it, a request may come from any origin,
// as it does behind a proxy. Another site's page cannot send the token.
func TestToken(t *testing.T) {
	t.Parallel()
	const token = "correct horse"
	r := newRig(t, func(c *admin.Config) { c.Token = token })
	r.commit(r.mirror, "one")
	const wanted = "Bearer " + token
	for _, c := range []struct {
		name   string
		header []string
		want   int
	}{
		{"none", nil, 401},
		{"another one", []string{"Authorization", "Bearer correct hors"}, 401},
		{"a longer one", []string{"Authorization", wanted + "e"}, 401},
		{"an empty one", []string{"Authorization", "Bearer "}, 401},
		{"without its scheme", []string{"Authorization", token}, 401},
		{"the right one", []string{"Authorization", wanted}, 200},
		{"on the page behind a proxy", []string{"Authorization", wanted, "Origin", "https://ops.example.org", "Sec-Fetch-Site", "same-origin"}, 200},
		{"on the page behind a proxy, in an old browser", []string{"Authorization", wanted, "Origin", "http://ops.example.org"}, 200},
		{"none, on the page behind a proxy", []string{"Origin", "https://ops.example.org", "Sec-Fetch-Site", "same-origin"}, 401},
		{"an old one, on the page behind a proxy", []string{"Authorization", "Bearer correct hors", "Origin", "http://ops.example.org"}, 401},
		{"none, on another site", []string{"Origin", "https://example.org", "Sec-Fetch-Site", "cross-site"}, 401},
	} {
		for _, path := range []string{"/mirrors/main/verify", "/mirrors/none/verify", "/reload"} {
			a, text := r.ask("POST", path, "{}", c.header...)
			got := a.StatusCode
			if c.want == 200 && path != "/mirrors/main/verify" && (got == 404 || got == 501) {
				got = 200 // the request was authorized
			}
			if got != c.want {
				t.Errorf("%s: %s: %s, want %d: %s", c.name, path, a.Status, c.want, text)
			}
			if c.want == 401 && !strings.Contains(text, "-token-file FILE") {
				t.Errorf("%s: the response has no hint about -token-file: %s", c.name, text)
			}
		}
		for _, path := range []string{"/", "/status", "/metrics", "/readyz"} {
			if a, _ := r.ask("GET", path, ""); a.StatusCode != 200 {
				t.Errorf("%s without a token: %s", path, a.Status)
			}
		}
	}
	// The CORS preflight does not allow another site to send the header.
	asks := []string{"Origin", "https://example.org", "Access-Control-Request-Method", "POST", "Access-Control-Request-Headers", "authorization,content-type"}
	if a, _ := r.ask("OPTIONS", "/mirrors/main/verify", "", asks...); a.StatusCode < 400 || a.Header.Get("Access-Control-Allow-Origin") != "" || a.Header.Get("Access-Control-Allow-Headers") != "" {
		t.Errorf("another site may send the token: %s %v", a.Status, a.Header)
	}
	r.client.Token = token
	r.must(admin.OpVerify, admin.Request{})
	r.client.Token = "another"
	if end := r.do(admin.OpVerify, admin.Request{})[0]; end.Failure == nil || end.Failure.Kind != admin.KindForbidden {
		t.Errorf("with another token: %+v", end)
	}
}
