package admin_test

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// ask sends a raw HTTP request.
func (r *rig) ask(method, path, body string, header ...string) (*http.Response, string) {
	r.t.Helper()
	q, err := http.NewRequestWithContext(r.t.Context(), method, r.client.URL+path, strings.NewReader(body))
	if err != nil {
		r.t.Fatal(err)
	}
	if method == http.MethodPost {
		q.Header.Set("Content-Type", "application/json")
	}
	for i := 0; i < len(header); i += 2 {
		q.Header.Set(header[i], header[i+1])
	}
	a, err := r.client.HTTP.Do(q)
	if err != nil {
		r.t.Fatalf("%s %s: %v", method, path, err)
	}
	defer a.Body.Close()
	text, err := io.ReadAll(a.Body)
	if err != nil {
		r.t.Fatalf("%s %s: %v", method, path, err)
	}
	return a, string(text)
}

func TestInvalidRequestsAreRefusedWithoutEffect(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	r.commit(r.mirror, "one")
	const disable, good = "/mirrors/main/disable", `{"backend":"a"}`
	for _, c := range []struct {
		name, method, path, body string
		header                   []string
		want                     int
	}{
		{"control by GET", "GET", disable + "?backend=a", "", nil, 405},
		{"control by PUT", "PUT", disable, good, nil, 405},
		{"status by POST", "POST", "/status", good, nil, 405},
		{"another page", "GET", "/nothing", "", nil, 404},
		{"another operation", "POST", "/mirrors/main/destroy", good, nil, 404},
		{"another mirror", "POST", "/mirrors/other/disable", good, nil, 404},
		{"the status of another mirror", "GET", "/status?mirror=other", "", nil, 404},
		{"another backend", "POST", disable, `{"backend":"z"}`, nil, 404},
		{"a page of another site", "POST", disable, good, []string{"Sec-Fetch-Site", "cross-site"}, 403},
		{"a page of another site, in an old browser", "POST", disable, good, []string{"Origin", "http://example.org"}, 403},
		{"a page whose name was made to lead here", "POST", disable, good, []string{"Origin", "http://127.0.0.1.example.org", "Host", "127.0.0.1.example.org", "Sec-Fetch-Site", "same-origin"}, 403},
		{"a page of another server of this machine", "POST", disable, good, []string{"Origin", "http://127.0.0.1:8080", "Sec-Fetch-Site", "same-site"}, 403},
		{"the same, in an old browser", "POST", disable, good, []string{"Origin", "http://127.0.0.1:8080"}, 403},
		{"a page of no site", "POST", disable, good, []string{"Origin", "null", "Sec-Fetch-Site", "same-origin"}, 403},
		{"a form", "POST", disable, good, []string{"Content-Type", "text/plain"}, 415},
		{"no body", "POST", disable, "", nil, 400},
		{"no JSON", "POST", disable, "backend=a", nil, 400},
		{"half an object", "POST", disable, `{"backend":`, nil, 400},
		{"two objects", "POST", disable, good + good, nil, 400},
		{"a list", "POST", disable, "[]", nil, 400},
		{"null", "POST", disable, "null", nil, 400},
		{"an unknown field", "POST", disable, `{"backend":"a","force":true}`, nil, 400},
		{"a huge body", "POST", disable, `{"backend":"` + strings.Repeat("a", 1<<20) + `"}`, nil, 413},
		{"a huge body after the object", "POST", disable, good + strings.Repeat(" ", 1<<20), nil, 413},
		{"deep nesting", "POST", disable, strings.Repeat("[", 10000), nil, 400},
		{"a long reason", "POST", disable, `{"backend":"a","reason":"` + strings.Repeat("a", 1001) + `"}`, nil, 400},
		{"disable with recover's options", "POST", disable, `{"backend":"a","rollback":true}`, nil, 400},
		{"recover with a reason", "POST", "/mirrors/main/recover", `{"backend":"a","reason":"x"}`, nil, 400},
		{"pack of a backend", "POST", "/mirrors/main/pack", good, nil, 400},
		{"pack into the future", "POST", "/mirrors/main/pack", `{"days":-1}`, nil, 400},
		{"pack before the past", "POST", "/mirrors/main/pack", `{"days":1000000000}`, nil, 400},
		{"verify with days", "POST", "/mirrors/main/verify", `{"days":1}`, nil, 400},
		{"pack backwards", "POST", "/mirrors/main/pack", `{"bytes_per_second":-1}`, nil, 400},
		{"recover at a rate", "POST", "/mirrors/main/recover", `{"backend":"a","bytes_per_second":1}`, nil, 400},
		{"verify backwards", "POST", "/mirrors/main/verify", `{"bytes_per_second":-1}`, nil, 400},
		{"pack with verify's options", "POST", "/mirrors/main/pack", `{"keep_all":true}`, nil, 400},
	} {
		a, text := r.ask(c.method, c.path, c.body, c.header...)
		if a.StatusCode != c.want {
			t.Errorf("%s: %s, want %d: %.200s", c.name, a.Status, c.want, text)
		}
		if strings.HasPrefix(a.Header.Get("Content-Type"), "application/json") {
			var m admin.Message
			if err := json.Unmarshal([]byte(text), &m); err != nil || m.Failure == nil || m.Failure.Text == "" || m.Failure.Kind == "" {
				t.Errorf("%s: %q (%v)", c.name, text, err)
			} else if c.want == 403 && !strings.Contains(m.Failure.Hint, "token-file") && !strings.Contains(m.Failure.Hint, "localhost") {
				t.Errorf("%s: the hint names neither token-file nor localhost: %s", c.name, text)
			}
		}
	}
	if st := r.mirror.Status(); st.Condition != raidstorage.Optimal || st.Membership.Epoch != 1 {
		t.Errorf("something was done: %v, epoch %d", st.Condition, st.Membership.Epoch)
	}
	// The same request is accepted from allowed origins.
	for _, header := range [][]string{nil, {"Origin", "http://127.0.0.1:8180", "Sec-Fetch-Site", "same-origin"}, {"Content-Type", "application/json; charset=utf-8"}} {
		if a, text := r.ask("POST", "/mirrors/main/recover", good, header...); a.StatusCode != 200 || a.Header.Get("X-Content-Type-Options") != "nosniff" {
			t.Errorf("with %v: %s %s", header, a.Status, text)
		}
	}
}

// A client that never reads its response is disconnected, but the recovery that it requested
// completes.
func TestRecoveryCompletesAfterANonReadingClientIsDropped(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, func(c *admin.Config) { c.MaxRequests = 1 })
		r.commit(r.mirror, "one")
		r.must(admin.OpDisable, admin.Request{Backend: "a"})
		conn, err := r.net.dial(t.Context(), "", "")
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		body := `{"backend":"a","wait":true}`
		if _, err := io.WriteString(conn, "POST /mirrors/main/recover HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\nContent-Length: 27\r\n\r\n"+body); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if got := r.state("a"); got != raidstorage.StateInSync {
			t.Errorf("a is %v", got)
		}
		if a, text := r.ask("POST", "/mirrors/main/recover", body); a.StatusCode != 503 {
			t.Errorf("a second request: %s %s", a.Status, text)
		}
		if end, err := r.client.Do(t.Context(), "main", admin.OpPack, admin.Request{}, nil); err != nil || end.Failure == nil || end.Failure.Kind != admin.KindBusy {
			t.Errorf("admin.Client received %+v, %v; want a failure of kind KindBusy", end, err)
		}
		if a, text := r.ask("GET", "/healthz", ""); a.StatusCode != 200 || text != "ok\n" {
			t.Errorf("its health meanwhile: %s %s", a.Status, text)
		}
		time.Sleep(10 * time.Second) // Config.WriteTimeout, in simulated time
		synctest.Wait()
		if a, text := r.ask("POST", "/mirrors/main/recover", body); a.StatusCode != 200 {
			t.Errorf("afterwards: %s %s", a.Status, text)
		}
	})
}

// A slow reader misses progress messages, and learns how many.
func TestSlowClientMissesProgress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, nil)
		r.must(admin.OpDisable, admin.Request{Backend: "a"})
		for i := range 1200 { // outlasts the slow phase, because the next message reports the misses
			storagetest.Commit(t, r.mirror, map[raidstorage.OID]string{raidstorage.OID(i): "y"})
		}
		r.whenOpened(func(_ string, f *storagetest.FaultyStorage) { // progress is reported at most every 100 ms
			f.Inject(storagetest.Fault{Call: storagetest.CallRestore, Kind: storagetest.Observe, Delay: 110 * time.Millisecond})
		})
		missed, lines := 0, 0
		_, err := r.client.Do(t.Context(), "main", admin.OpRecover, admin.Request{Backend: "a", Wait: true}, func(m admin.Message) {
			missed += m.Missed
			if lines++; lines < 10 {
				time.Sleep(9 * time.Second)
			}
		})
		if err != nil || missed == 0 {
			t.Errorf("missed %d, %d lines: %v", missed, lines, err)
		}
		if got := r.state("a"); got != raidstorage.StateInSync {
			t.Errorf("a is %v", got)
		}
	})
}

// An incomplete request times out.
func TestIncompleteRequestsTimeOut(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, nil)
		for _, half := range []string{"", "GET /stat", "GET /status HTTP/1.1\r\nHost: x\r\n",
			"POST /mirrors/main/pack HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: 100\r\n\r\n{"} {
			conn, err := r.net.dial(t.Context(), "", "")
			if err != nil {
				t.Fatal(err)
			}
			if _, err := io.WriteString(conn, half); err != nil {
				t.Fatal(err)
			}
			start := time.Now()
			io.Copy(io.Discard, conn) // until the server closes it
			if took := time.Since(start); took > 31*time.Second {
				t.Errorf("%q: closed after %v", half, took)
			}
			conn.Close()
		}
		huge := "GET / HTTP/1.1\r\nHost: x\r\n"
		conn, err := r.net.dial(t.Context(), "", "")
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		go io.Copy(conn, io.MultiReader(strings.NewReader(huge), bytes.NewReader(bytes.Repeat([]byte("a: b\r\n"), 1<<20))))
		a, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil || a.StatusCode != http.StatusRequestHeaderFieldsTooLarge {
			t.Errorf("a huge header: %+v, %v", a, err)
		}
	})
}

func TestOperationsAreRefusedAfterShutdown(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	if err := r.server.Shutdown(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := r.server.Shutdown(t.Context()); err != nil {
		t.Errorf("again: %v", err)
	}
	handled := func(method, path, body string) int {
		w := newRecorder()
		q, err := http.NewRequestWithContext(t.Context(), method, path, strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		q.Header.Set("Content-Type", "application/json")
		r.server.Handler().ServeHTTP(w, q)
		return w.Code
	}
	got := []int{handled("POST", "/mirrors/main/disable", `{"backend":"a"}`), handled("GET", "/readyz", ""), handled("GET", "/healthz", ""), handled("GET", "/status", "")}
	if diff := cmp.Diff(got, []int{503, 503, 200, 200}); diff != "" {
		t.Errorf("(got, want):\n%s", diff)
	}
	if _, err := r.client.Status(t.Context()); err == nil {
		t.Error("the admin API still answers after its shutdown")
	}
}

// serveNamed serves a mirror of one backend on a real port, until the test ends.
func serveNamed(t *testing.T, mirror, backend string, cfg admin.Config) (address string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	serveOn(t, l, mirror, backend, cfg)
	return l.Addr().String()
}

// serveOn is like serveNamed, with a given listener.
func serveOn(t *testing.T, l net.Listener, mirror, backend string, cfg admin.Config) {
	t.Helper()
	m, err := raidstorage.Open(t.Context(), raidstorage.Config{
		Membership: &raidstorage.MemoryRegister{},
		Backends: []raidstorage.Backend{{Name: backend, Open: func(context.Context) (raidstorage.Storage, error) {
			return memstorage.New("memory"), nil
		}}},
	})
	if err != nil {
		t.Fatal(err)
	}
	cfg.Mirrors = map[string]*raidstorage.Mirror{mirror: m}
	s, err := admin.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { served <- s.Serve(l) }()
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if err := errors.Join(s.Shutdown(ctx), <-served, m.Close()); err != nil {
			t.Error(err)
		}
	})
}

// A client sends requests without reading until its buffers are full, and holds the only request
// slot. It is disconnected, and other clients are served.
func TestNonReadingClientReleasesItsRequestSlot(t *testing.T) {
	t.Parallel()
	address := serveNamed(t, "m", "b", admin.Config{WriteTimeout: 100 * time.Millisecond, MaxRequests: 1})
	c, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.SetWriteDeadline(time.Now().Add(20 * time.Second))
	request := []byte(strings.Repeat("GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n", 100))
	for err == nil { // until the server closes the connection
		_, err = c.Write(request)
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatal("the server keeps it")
	}
	// The handler may not have released its slot yet.
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for range 500 {
		if _, err = (admin.Client{URL: "http://" + address}).Status(t.Context()); err == nil {
			return
		}
		<-tick.C
	}
	t.Errorf("another client: %v", err)
}
