package compat

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// adminFixture is a mirror of the full backends a and b and the asynchronous backend c, with its
// admin API.
type adminFixture struct {
	mirror *raidstorage.Mirror
	server *admin.Server
	opened func(*storagetest.FaultyStorage) // called for each new connection to backend a
}

// newAdminFixture opens the mirror and its admin API until the test ends. It injects the faults into
// each new connection to a backend.
func newAdminFixture(t *testing.T, faults ...storagetest.Fault) *adminFixture {
	t.Helper()
	c := &adminFixture{}
	cfg := raidstorage.Config{
		Membership: &raidstorage.MemoryRegister{}, AutoRecover: raidstorage.AutoRecoverOff,
		Scrub: raidstorage.Scrub{Interval: time.Hour},
	}
	for _, name := range []string{"a", "b", "c"} {
		store := memstorage.New(name)
		t.Cleanup(func() { store.Close() })
		backend := raidstorage.Backend{Name: name, Open: func(context.Context) (raidstorage.Storage, error) {
			f := storagetest.Faulty(store.Another(name))
			f.Inject(faults...)
			if name == "a" && c.opened != nil { // the asynchronous backend may be opening at the same time
				c.opened(f)
			}
			return f, nil
		}}
		if name == "c" {
			backend.Role = raidstorage.RoleAsync
		}
		cfg.Backends = append(cfg.Backends, backend)
	}
	var err error
	if c.mirror, err = raidstorage.Open(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	c.server, err = admin.New(admin.Config{
		Mirrors: map[string]*raidstorage.Mirror{"main": c.mirror},
		Server:  func() map[string]zeoserver.Status { return map[string]zeoserver.Status{"1": {Connections: 1}} },
		Reload:  func(context.Context, bool) ([]string, error) { return []string{"a difference"}, nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.server.Shutdown(context.Background()); err != nil {
			t.Error(err)
		}
		if err := c.mirror.Close(); err != nil {
			t.Error(err)
		}
	})
	return c
}

// ask makes an HTTP request to the admin API.
func (c *adminFixture) ask(t *testing.T, method, path, body string) *httptest.ResponseRecorder {
	t.Helper()
	r := httptest.NewRequestWithContext(t.Context(), method, "http://127.0.0.1:8180"+path, strings.NewReader(body))
	if body != "" {
		r.Header.Set("Content-Type", "application/json")
	}
	w := httptest.NewRecorder()
	c.server.Handler().ServeHTTP(w, r)
	return w
}

// TestRoutes checks that each released route of the admin API responds as before.
func TestRoutes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newAdminFixture(t)
		storagetest.Commit(t, c.mirror, map[raidstorage.OID]string{0: "one"})
		for _, r := range []struct{ route, body, kind string }{
			{"GET /", "", "text/html"},
			{"GET /status", "", "application/json"},
			{"GET /healthz", "", "text/plain"},
			{"GET /readyz", "", "text/plain"},
			{"GET /metrics", "", "text/plain"},
			{"POST /mirrors/main/disable", `{"backend": "a", "reason": "why"}`, ""},
			{"POST /mirrors/main/recover", `{"backend": "a", "wait": true, "rollback": true, "full": true}`, ""},
			{"POST /mirrors/main/demote", `{"backend": "a"}`, ""},
			{"POST /mirrors/main/promote", `{"backend": "a", "wait": true}`, ""},
			{"POST /mirrors/main/pack", `{"days": 1, "no_gc": true, "dry_run": true}`, ""},
			{"POST /mirrors/main/pack", `{"days": 1, "no_gc": true, "bytes_per_second": 1000000}`, ""},
			{"POST /mirrors/main/verify", `{"blobs": true, "repair": true, "keep_all": true, "bytes_per_second": 1000000}`, ""},
			{"POST /mirrors/main/verify", `{"no_references": true}`, ""},
			{"POST /mirrors/main/verify", `{"accept_damage": true}`, ""},
			{"POST /mirrors/main/pack", `{"days": 1, "no_gc": true, "ignore_backup": true}`, ""},
			{"POST /reload", `{"dry_run": true}`, ""},
		} {
			method, path, _ := strings.Cut(r.route, " ")
			w := c.ask(t, method, path, r.body)
			if w.Code != http.StatusOK || !strings.HasPrefix(w.Header().Get("Content-Type"), r.kind) {
				t.Errorf("%s %s: status %d, %v\n%s", r.route, r.body, w.Code, w.Header(), w.Body)
			}
			if method == "POST" {
				if err := checkSucceeded(w.Body.String()); err != nil {
					t.Errorf("%s %s: %v\n%s", r.route, r.body, err, w.Body)
				}
			}
		}
	})
}

// checkSucceeded returns an error unless text is the JSON stream of a successful operation.
func checkSucceeded(text string) error {
	var last struct {
		Type    string
		Failure any
	}
	for line := range strings.Lines(text) {
		if err := json.Unmarshal([]byte(line), &last); err != nil {
			return err
		}
	}
	if last.Type != "end" || last.Failure != nil {
		return fmt.Errorf("the last line is %+v", last)
	}
	return nil
}

// TestMetrics checks that the released metrics still exist.
func TestMetrics(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newAdminFixture(t,
			storagetest.Fault{Call: storagetest.CallLoad, Kind: storagetest.Observe, Delay: time.Millisecond},
			storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Observe, Delay: time.Second})
		storagetest.Commit(t, c.mirror, map[raidstorage.OID]string{0: "one"})
		c.mirror.SetWarning(raidstorage.Warning{Kind: "blobs-missing", Backend: "b", Message: "a message"})
		time.Sleep(2 * time.Hour) // simulated time, until the scrub has run
		if err := c.mirror.Disable(t.Context(), "a", "so that it recovers"); err != nil {
			t.Fatal(err)
		}
		for i := range 100 {
			storagetest.Commit(t, c.mirror, map[raidstorage.OID]string{raidstorage.OID(i + 1): "another"})
			if _, err := c.mirror.LoadBefore(t.Context(), 0, raidstorage.MaxTID); err != nil {
				t.Fatal(err)
			}
		}
		recovered := make(chan error, 1)
		go func() { recovered <- c.mirror.Recover(t.Context(), "a") }()
		time.Sleep(30 * time.Second) // each transaction takes a second
		now := metrics(t, c.ask(t, "GET", "/metrics", "").Body.String())
		if err := <-recovered; err != nil {
			t.Error(err)
		}
		keep(t, "metrics", now)
	})
}

// metrics lists the names, types and labels of zeoraid's metrics, and the label values for
// conditions, states and roles.
func metrics(t *testing.T, text string) (lines []string) {
	t.Helper()
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(strings.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}
	for name, family := range families {
		if !strings.HasPrefix(name, "zeoraid_") {
			continue
		}
		for _, m := range family.Metric {
			line := name + " " + strings.ToLower(family.GetType().String())
			for _, l := range m.Label {
				line += " " + l.GetName()
				if slices.Contains([]string{"condition", "state", "role"}, l.GetName()) {
					line += fmt.Sprintf("=%q", l.GetValue())
				}
			}
			lines = append(lines, line)
		}
	}
	return lines
}
