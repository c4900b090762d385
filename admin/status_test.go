package admin_test

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func newRecorder() *httptest.ResponseRecorder { return httptest.NewRecorder() }

// served returns a sample status of a ZEO server.
func served() map[string]zeoserver.Status {
	at := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	return map[string]zeoserver.Status{
		"2": {},
		"1": {Connections: 1, Loads: 2, Stores: 3, Commits: 4, Aborts: 5, ActiveTxns: 6, Conflicts: 7, ConflictsResolved: 8,
			ReadAhead: zeoserver.ReadAheadStatus{Sent: 11, SentBytes: 12, Used: 13, UsedBytes: 14},
			Waiting:   9, LockedSince: at.Add(-10 * time.Second), Start: at, LastTID: 11, Timeout: true},
	}
}

func serving(c *admin.Config) {
	c.Server = served
	c.Clock = func() time.Time { return time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC) }
}

func TestStatusMatchesTheMirrorStatus(t *testing.T) {
	t.Parallel()
	r := newRig(t, serving)
	r.commit(r.mirror, "one")
	r.must(admin.OpDisable, admin.Request{Backend: "a", Reason: "two\nlines"})
	tid := r.commit(r.mirror, "two")
	got, err := r.client.Status(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(*got, r.server.Status()); diff != "" {
		t.Errorf("over HTTP (got, want):\n%s", diff)
	}
	// The status equals the mirror's own, except for the format of tids.
	want := r.mirror.Status()
	m := got.Mirrors[0]
	if m.Name != "main" || m.Condition != "degraded" || m.LastTID != admin.TID(tid) || m.Reason != "a: two lines" || m.Membership.Epoch != want.Membership.Epoch {
		t.Errorf("mirror %+v", m)
	}
	a, b := m.Backends[0], m.Backends[1]
	if a.State != "disabled" || a.LagTransactions != 1 || a.Lag != want.Backends[0].Lag || !strings.Contains(a.Hint, "recover a") || a.Reason != "two lines" {
		t.Errorf("backend a %+v", a)
	}
	last := a.History[len(a.History)-1]
	if len(a.History) != len(want.Backends[0].History) || last.To != "disabled" || last.From != "in sync" {
		t.Errorf("history of a %+v", a.History)
	}
	if b.State != "in sync" || b.Hint != "" || b.Counters != want.Backends[1].Counters || b.LastTID != admin.TID(tid) {
		t.Errorf("backend b %+v", b)
	}
	if s := got.Servers; len(s) != 2 || s[0].Name != "1" || s[0].Conflicts != 7 || s[0].LastTID != 11 || !s[1].LockedSince.IsZero() {
		t.Errorf("servers %+v", s)
	}
	if !sameKeys(t, m, want) {
		t.Error("the JSON's keys are not raidstorage's")
	}
}

// sameKeys reports whether ours has the JSON keys of raidstorage.Status under the same names.
func sameKeys(t *testing.T, ours admin.Mirror, theirs raidstorage.Status) bool {
	t.Helper()
	keys := func(v any) (m map[string]any) {
		b, err := json.Marshal(v)
		if err == nil {
			err = json.Unmarshal(b, &m)
		}
		if err != nil {
			t.Fatal(err)
		}
		return m
	}
	var within func(path string, a, b any) bool
	within = func(path string, a, b any) bool {
		if list, ok := b.([]any); ok {
			if got, ok := a.([]any); !ok || len(got) != len(list) {
				t.Errorf("%s: %d", path, len(list))
				return false
			} else if len(list) > 0 {
				return within(path, got[0], list[0])
			}
		}
		if fields, ok := b.(map[string]any); ok {
			got, _ := a.(map[string]any)
			for k, v := range fields {
				if path == "/backends/history" && (k == "kind" || k == "condition" || k == "backend") {
					continue // redundant in a backend's history
				}
				if path == "/backends/history" && k == "initial" && got["from"] == "starting" {
					continue
				}
				if path == "/membership" && slices.Contains([]string{"first", "last", "left", "held", "forced", "obeyed", "overruled", "tails", "reached"}, k) {
					continue // needed only by the next start
				}
				if _, ok := got[k]; !ok {
					t.Errorf("%s/%s is not there", path, k)
				}
				within(path+"/"+k, got[k], v)
			}
		}
		return true
	}
	return within("", keys(ours), keys(theirs))
}

func TestReadiness(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	if a, text := r.ask("GET", "/readyz", ""); a.StatusCode != 200 || text != "ok\n" {
		t.Errorf("optimal: %s %s", a.Status, text)
	}
	r.must(admin.OpDisable, admin.Request{Backend: "a"})
	if a, _ := r.ask("GET", "/readyz", ""); a.StatusCode != 200 {
		t.Errorf("degraded: %s", a.Status)
	}
	r.setDown()
	r.backend("b").CutOff()
	txn, err := r.mirror.Begin(t.Context(), raidstorage.Meta{})
	if err == nil {
		_, err = txn.Vote(t.Context())
	}
	if err == nil {
		t.Fatal("a vote succeeds without backends")
	}
	if a, text := r.ask("GET", "/readyz", ""); a.StatusCode != 503 || !strings.HasPrefix(text, "mirror main: failed: ") {
		t.Errorf("failed: %s %s", a.Status, text)
	}
	if a, text := r.ask("GET", "/healthz", ""); a.StatusCode != 200 || text != "ok\n" {
		t.Errorf("healthz: %s %s", a.Status, text)
	}
}

func TestPageShowsARunningRecovery(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, nil)
		f := r.hang()
		if _, text := r.ask("GET", "/", ""); !strings.Contains(text, "comparing with the other backends") || !strings.Contains(text, "</html>") {
			t.Errorf("the page:\n%s", text)
		}
		f.Release()
		synctest.Wait()
	})
}

func TestPageEscapes(t *testing.T) {
	t.Parallel()
	r := newRig(t, serving)
	r.must(admin.OpDisable, admin.Request{Backend: "a", Reason: "<script>alert(1)</script>"})
	a, text := r.ask("GET", "/", "")
	if a.StatusCode != 200 || !strings.HasPrefix(a.Header.Get("Content-Type"), "text/html") {
		t.Errorf("%s %v", a.Status, a.Header)
	}
	for _, want := range []string{"<h1>Backend a is disabled", "Mirror main: degraded", "<b>disabled</b>", "&lt;script&gt;alert(1)", "Clients"} {
		if !strings.Contains(text, want) {
			t.Errorf("the page lacks %q:\n%s", want, text)
		}
	}
	if strings.Count(text, "<script") != 1 || !strings.Contains(a.Header.Get("Content-Security-Policy"), "default-src 'none'; script-src 'self'") || !strings.Contains(a.Header.Get("Content-Security-Policy"), "frame-ancestors 'none'") {
		t.Errorf("there is another script than the page's own: %v\n%s", a.Header, text)
	}
}

func TestInvalidConfigurationsAreRefused(t *testing.T) {
	t.Parallel()
	for name, cfg := range map[string]admin.Config{
		"a mirror that is nil":   {Mirrors: map[string]*raidstorage.Mirror{"x": nil}},
		"a mirror without name":  {Mirrors: map[string]*raidstorage.Mirror{"": new(raidstorage.Mirror)}},
		"a negative timeout":     {WriteTimeout: -1},
		"a negative MaxRequests": {MaxRequests: -1},
	} {
		if _, err := admin.New(cfg); !isA[*raidstorage.InvalidError](err) {
			t.Errorf("%s: %v", name, err)
		}
	}
	s, err := admin.New(admin.Config{}) // a server without mirrors is valid
	if err != nil {
		t.Fatal(err)
	}
	if st := s.Status(); len(st.Mirrors) != 0 || st.Mirrors == nil || st.Servers == nil {
		t.Errorf("%+v", st)
	}
}

func isA[E error](err error) bool {
	_, ok := errors.AsType[E](err)
	return ok
}

// An empty asynchronous backend would otherwise appear to have almost no lag.
func TestUnknownLagTimeIsOmitted(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	if err := r.mirror.Disable(t.Context(), "a", "test"); err != nil {
		t.Fatal(err)
	}
	r.commit(r.mirror, "one")
	_, text := r.ask("GET", "/metrics", "")
	if !strings.Contains(text, `zeoraid_backend_lag_transactions{backend="a",mirror="main"} 1`) || strings.Contains(text, `zeoraid_backend_lag_seconds{backend="a"`) {
		t.Error(text)
	}
}

// The status and the metrics report the size of each file and the free space on its disk.
func TestStatusReportsLocationsSizesAndFreeSpace(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	cfg, err := config.Default(dir, "127.0.0.1:0", "", "1")
	if err != nil {
		t.Fatal(err)
	}
	opened, err := running.Open(t.Context(), cfg, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer opened.Close()
	server, err := admin.New(admin.Config{Mirrors: opened.Mirrors, Monitors: opened.Monitors})
	if err != nil {
		t.Fatal(err)
	}
	defer server.Shutdown(t.Context())
	var backends []admin.Backend
	for len(backends) == 0 || backends[0].FreeBytes < 0 || backends[1].FreeBytes < 0 { // disks are polled in the background
		<-time.After(time.Millisecond)
		backends = server.Status().Mirrors[0].Backends
	}
	for _, b := range backends {
		info, err := os.Stat(b.Place)
		if err != nil || !filepath.IsAbs(b.Place) {
			t.Fatalf("the place of %s is %q: %v", b.Name, b.Place, err)
		}
		if b.SizeBytes != info.Size() || b.DiskBytes < b.FreeBytes {
			t.Errorf("%s: %+v; its file has %d bytes", b.Name, b, info.Size())
		}
	}
	w := httptest.NewRecorder()
	server.Handler().ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), "GET", "http://127.0.0.1:8180/metrics", nil))
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(w.Body)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"zeoraid_backend_size_bytes", "zeoraid_backend_free_bytes", "zeoraid_backend_disk_bytes"} {
		if n := len(families[name].GetMetric()); n != 2 {
			t.Errorf("%s is there for %d backends", name, n)
		}
	}
}

// The monitor polls every 30 s and counts blobs hourly. The status must not show a backend that was
// filled in between as empty.
func TestStatusReportsCurrentSizes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		cfg, err := config.Default(t.TempDir(), "127.0.0.1:0", "", "1")
		if err != nil {
			t.Fatal(err)
		}
		opened, err := running.Open(ctx, cfg, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer opened.Close()
		server, err := admin.New(admin.Config{Mirrors: opened.Mirrors, Monitors: opened.Monitors})
		if err != nil {
			t.Fatal(err)
		}
		defer server.Shutdown(context.Background())
		synctest.Wait() // the monitor has measured the empty files

		const size = 100_000
		filler := strings.Repeat("x", size)
		txn, err := opened.Mirrors["1"].Begin(ctx, raidstorage.Meta{})
		if err == nil {
			err = txn.(raidstorage.BlobTxn).StoreBlob(ctx, 0, 0, []byte(storagetest.Pickled(filler)), strings.NewReader(filler))
		}
		if err == nil {
			_, err = txn.Vote(ctx)
		}
		if err == nil {
			_, err = txn.Finish(ctx)
		}
		if err != nil {
			t.Fatal(err)
		}

		w := httptest.NewRecorder()
		server.Handler().ServeHTTP(w, httptest.NewRequestWithContext(ctx, "GET", "http://127.0.0.1:8180/status", nil))
		var st admin.Status
		if err := json.Unmarshal(w.Body.Bytes(), &st); err != nil {
			t.Fatal(err)
		}
		for _, b := range st.Mirrors[0].Backends {
			if b.SizeBytes < 2*size {
				t.Errorf("backend %s: %d bytes, want at least %d", b.Name, b.SizeBytes, 2*size)
			}
		}
	})
}

// Names are escaped on the page and in the metrics. The JSON has the exact names, but contains no
// terminal control characters either.
func TestNamesAreOnlyText(t *testing.T) {
	t.Parallel()
	const mirror, backend = "m\x1b[2J", "b\u202e\u009b1m"
	address := serveNamed(t, mirror, backend, admin.Config{})
	for path, want := range map[string]string{"/": `b\u202e\u009b1m`, "/metrics": `b\\u202e\\u009b1m`, "/status": `b\u202e\u009b1m`} {
		q, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+address+path, nil)
		if err != nil {
			t.Fatal(err)
		}
		transport := new(http.Transport)
		r, err := transport.RoundTrip(q)
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(r.Body)
		if err = errors.Join(err, r.Body.Close()); err != nil || !strings.Contains(string(text), want) || strings.ContainsAny(string(text), "\x1b\u202e\u009b") {
			t.Errorf("%s: %v, no %s in\n%q", path, err, want, text)
		}
		transport.CloseIdleConnections()
	}
	st, err := admin.Client{URL: address}.Status(t.Context())
	if err != nil || st.Mirrors[0].Name != mirror || st.Mirrors[0].Backends[0].Name != backend {
		t.Errorf("%+v, %v", st, err)
	}
}
