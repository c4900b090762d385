package metrics_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/metrics"
)

func openMirror(t *testing.T, name string) *raidstorage.Mirror {
	t.Helper()
	m, err := raidstorage.Open(t.Context(), raidstorage.Config{
		Name: name, Membership: &raidstorage.MemoryRegister{}, Backends: []raidstorage.Backend{memstorage.Backend("a"), memstorage.Backend("b")},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.Close() })
	return m
}

func wantLines(t *testing.T, registry *prometheus.Registry, lines ...string) {
	t.Helper()
	reply := httptest.NewRecorder()
	promhttp.HandlerFor(registry, promhttp.HandlerOpts{}).ServeHTTP(reply, httptest.NewRequest(http.MethodGet, "/", nil))
	for _, line := range lines {
		if !strings.Contains(reply.Body.String(), "\n"+line+"\n") {
			t.Fatalf("the scrape lacks %s:\n%s", line, reply.Body)
		}
	}
}

func TestMirrorsShareARegistry(t *testing.T) {
	t.Parallel()
	photos, users := openMirror(t, "photos"), openMirror(t, "users")
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(metrics.NewCollector(photos, nil), metrics.NewCollector(users, nil))
	if err := photos.Disable(t.Context(), "b", "test"); err != nil {
		t.Fatal(err)
	}
	wantLines(t, registry,
		`zeoraid_mirror_backends_in_sync{mirror="photos"} 1`,
		`zeoraid_backend_state{backend="b",mirror="photos",state="disabled"} 1`,
		`zeoraid_mirror_condition{condition="optimal",mirror="users"} 1`)
}

func TestFailingBackupsRaiseOneWarning(t *testing.T) {
	t.Parallel()
	m := openMirror(t, "photos")
	var running sync.WaitGroup
	defer running.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	backups := make(map[string]*archive.Archiver)
	for _, name := range []string{"near", "far"} {
		archiver, err := archive.NewArchiver(archive.Dir(t.TempDir()), archive.Config{}) // the directory is no archive
		if err != nil {
			t.Fatal(err)
		}
		backups[name] = archiver
		running.Go(func() { archiver.Run(ctx, archive.Source{Storage: m, ID: m.Status().Membership.Mirror}) })
		testutil.Eventually(t, time.Minute, time.Millisecond, "the alert", func() bool { return len(archiver.Status().Alerts) > 0 })
	}
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(metrics.NewCollector(m, backups))
	wantLines(t, registry,
		`zeoraid_backup_failing{backup="far",mirror="photos"} 1`,
		`zeoraid_backup_failing{backup="near",mirror="photos"} 1`,
		`zeoraid_warning{backend="",kind="backup-refused",mirror="photos"} 1`)
}
