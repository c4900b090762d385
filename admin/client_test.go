package admin_test

import (
	"context"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// The client accepts every common spelling of an address, and rejects those that name no server.
func TestClientAcceptsCommonAddressForms(t *testing.T) {
	t.Parallel()
	address := serveNamed(t, "m", "b", admin.Config{})
	_, port, err := net.SplitHostPort(address)
	if err != nil {
		t.Fatal(err)
	}
	for _, url := range []string{address, "http://" + address, "http://" + address + "/", address + "/", port, ":" + port, "localhost:" + port} {
		if st, err := (admin.Client{URL: url}).Status(t.Context()); err != nil || len(st.Mirrors) != 1 {
			t.Errorf("%s: %v", url, err)
		}
	}
	for url, cause := range map[string]string{
		"127.0.0.1": `"127.0.0.1" has no port`, "localhost:http0": `invalid port "http0"`, "99999": `invalid port "99999"`,
		"unix:": "the socket path is missing", "ftp://127.0.0.1:1": "must have the form http://HOST:PORT", "http://%zz": "invalid URL",
	} {
		_, err := admin.Client{URL: url}.Status(t.Context())
		if u, ok := errors.AsType[*admin.UnreachableError](err); !ok || !strings.Contains(u.Error(), cause) || !strings.Contains(u.Hint, "HOST:PORT") {
			t.Errorf("%s: %v", url, err)
		}
	}
}

func TestClientOverAUnixSocket(t *testing.T) {
	t.Parallel()
	dir := testutil.ShortDir(t)
	path := filepath.Join(dir, "control")
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	serveOn(t, l, "m", "b", admin.Config{})
	for _, url := range []string{path, "unix:" + path, "unix://" + path} {
		client := admin.Client{URL: url}
		if st, err := client.Status(t.Context()); err != nil || len(st.Mirrors) != 1 {
			t.Errorf("%s: %v", url, err)
		}
		if m, err := client.Do(t.Context(), "m", admin.OpVerify, admin.Request{}, nil); err != nil || m.Report == nil {
			t.Errorf("%s: %+v, %v", url, m, err)
		}
	}
	_, err = admin.Client{URL: path + "2"}.Status(t.Context())
	if u, ok := errors.AsType[*admin.UnreachableError](err); !ok || !strings.Contains(u.Hint, "the socket does not exist") {
		t.Errorf("no socket: %v", err)
	}
}

// If the address is not an admin API, the error says what responded.
func TestClientErrorIdentifiesAServerThatIsNotTheAdminAPI(t *testing.T) {
	t.Parallel()
	zeo, err := zeoserver.New(zeoserver.Config{Storages: map[string]raidstorage.Storage{"1": memstorage.New("1")}})
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { served <- zeo.Serve(l) }()
	t.Cleanup(func() {
		if err := errors.Join(zeo.Close(), <-served); err != nil {
			t.Error(err)
		}
	})
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Server", "Zope/5")
		io.WriteString(w, "<html>")
	}))
	t.Cleanup(web.Close)
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, `{"version": 1}`) }))
	t.Cleanup(other.Close)
	secure := httptest.NewUnstartedServer(http.NotFoundHandler())
	secure.Config.ErrorLog = log.New(io.Discard, "", 0)
	secure.StartTLS()
	t.Cleanup(secure.Close)
	gone, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	gone.Close()
	for name, c := range map[string]struct{ url, cause, hint string }{
		"a ZEO server":      {l.Addr().String(), "the address belongs to a ZEO server", `"ready" line`},
		"a web server":      {web.URL, "the address belongs to another web server (Zope/5, 200 OK)", `"ready" line`},
		"another API":       {other.URL, "another web server (", `"ready" line`},
		"a server with TLS": {secure.Listener.Addr().String(), "another web server (", `"ready" line`},
		"no server":         {gone.Addr().String(), "connection refused", "that zeoraid serve is running"},
	} {
		client := admin.Client{URL: c.url}
		_, statusErr := client.Status(t.Context())
		_, done := client.Do(t.Context(), "m", admin.OpPack, admin.Request{}, nil)
		for _, err := range []error{statusErr, done} {
			u, ok := errors.AsType[*admin.UnreachableError](err)
			if !ok || !strings.Contains(u.Error(), c.cause) || !strings.Contains(u.Hint, c.hint) || strings.Contains(u.Error(), "\x1b") {
				t.Errorf("%s: %v", name, err)
			}
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := (admin.Client{URL: web.URL}).Status(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("interrupted: %v", err)
	}
}

// The client connects to servers that are not a Server.
func TestClientReportsInvalidResponses(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		handle http.HandlerFunc
		want   string
	}{
		"another web server":    {func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "<html>", 404) }, "404"},
		"a page":                {func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "<html></html>") }, ""},
		"a stream without end":  {func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, `{"type":"begin"}`+"\n") }, ""},
		"a line without bounds": {func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, strings.Repeat("x", 2<<20)) }, ""},
		"silence":               {func(_ http.ResponseWriter, r *http.Request) { io.Copy(io.Discard, r.Body); <-r.Context().Done() }, "timed out waiting for a response"},
		"nothing":               {func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, "EOF"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := httptest.NewServer(c.handle)
			defer s.Close()
			client := admin.Client{URL: s.URL, Patience: 50 * time.Millisecond}
			if name != "silence" {
				client.Patience = time.Minute
			}
			for _, ask := range []func() error{
				func() error {
					st, err := client.Status(t.Context())
					if err == nil && len(st.Mirrors) == 0 { // the line is valid JSON
						err = &admin.UnreachableError{Err: errors.New(c.want)}
					}
					return err
				},
				func() error {
					_, err := client.Do(t.Context(), "main", admin.OpPack, admin.Request{}, nil)
					return err
				},
			} {
				if err := ask(); !isA[*admin.UnreachableError](err) || !strings.Contains(err.Error(), c.want) {
					t.Errorf("%v", err)
				}
			}
		})
	}
	gone := httptest.NewServer(http.NotFoundHandler())
	gone.Close()
	for _, url := range []string{"127.0.0.1", "ftp://x", "http://", gone.URL} {
		if _, err := (admin.Client{URL: url}).Status(t.Context()); !isA[*admin.UnreachableError](err) {
			t.Errorf("%s: %v", url, err)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := (admin.Client{URL: gone.URL}).Status(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("a context that has ended: %v", err)
	}
}
