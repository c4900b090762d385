package admin_test

import (
	"io"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
)

// TestTheManualListsEveryMetric checks that docs/reference/metrics.md names each metric once, and no other,
// and that each metric has a description.
func TestTheManualListsEveryMetric(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../docs/reference/metrics.md")
	if err != nil {
		t.Fatal(err)
	}
	descs := make(chan *prometheus.Desc)
	go func() {
		defer close(descs)
		admin.Collector().Describe(descs)
	}()
	fields := regexp.MustCompile(`fqName: "(\w+)", help: "([^"]+)"`)
	metrics := 0
	for desc := range descs {
		metrics++
		if m := fields.FindStringSubmatch(desc.String()); m == nil {
			t.Errorf("no name and description in %v", desc)
		} else if n := strings.Count(string(page), "`"+m[1]+"`"); n != 1 {
			t.Errorf("docs/reference/metrics.md names %s %d times, want once", m[1], n)
		}
	}
	if names := strings.Count(string(page), "`zeoraid_"); names != metrics {
		t.Errorf("docs/reference/metrics.md lists %d metrics, want %d", names, metrics)
	}
}

func TestMetricsCanBeParsed(t *testing.T) {
	t.Parallel()
	r := newRig(t, serving)
	r.commit(r.mirror, "one")
	f := r.hang() // a recovers, and is one transaction behind
	defer f.Release()
	if c := r.server.Status().Mirrors[0].CatchUp; c.Ratio != 2 || time.Duration(c.MaxDelay) != 2*time.Second {
		t.Errorf("status: %+v", c)
	}
	a, text := r.ask("GET", "/metrics", "")
	if a.StatusCode != 200 {
		t.Fatalf("%s: %s", a.Status, text)
	}
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(strings.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}
	got := map[string]float64{}
	for name, family := range families {
		if !strings.HasPrefix(name, "zeoraid_") {
			continue
		}
		if family.GetHelp() == "" {
			t.Errorf("%s has no help", name)
		}
		for _, m := range family.Metric {
			var labels []string
			for _, l := range m.Label {
				labels = append(labels, l.GetValue())
			}
			got[strings.TrimPrefix(name, "zeoraid_")+" "+strings.Join(labels, " ")] = m.GetGauge().GetValue() + m.GetCounter().GetValue()
		}
	}
	for name, want := range map[string]float64{
		"mirror_condition recovering main": 1, "mirror_condition optimal main": 0, "mirror_condition degraded main": 0, "mirror_condition failed main": 0,
		"mirror_backends main": 2, "mirror_backends_in_sync main": 1, "mirror_write_quorum main": 1, "mirror_membership_epoch main": 3, "mirror_packing main": 0,
		"mirror_catch_up_waiting main": 0, "mirror_catch_up_delayed_total main": 0, "mirror_catch_up_expired_total main": 0, "mirror_catch_up_delay_seconds_total main": 0,
		"backend_role a main full": 1, "backend_role a main async": 0, "backend_role a main spare": 0, "backend_state a main following": 0,
		"backend_state a main recovering": 1, "backend_state a main in sync": 0, "backend_state b main in sync": 1,
		"backend_commits_total b main": 2, "backend_commits_total a main": 1, "backend_faults_total a main": 0,
		"recovery_transactions a main": 0, "recovery_bytes a main": 0,
		"zeo_connections 1": 1, "zeo_loads_total 1": 2, "zeo_stores_total 1": 3, "zeo_commits_total 1": 4, "zeo_aborts_total 1": 5,
		"zeo_active_transactions 1": 6, "zeo_conflicts_total 1": 7, "zeo_conflicts_resolved_total 1": 8, "zeo_waiting 1": 9,
		"zeo_read_ahead_sent_objects_total 1": 11, "zeo_read_ahead_sent_bytes_total 1": 12, "zeo_read_ahead_used_objects_total 1": 13, "zeo_read_ahead_used_bytes_total 1": 14,
		"zeo_lock_time_seconds 1": 10, "zeo_lock_time_seconds 2": 0, "zeo_connections 2": 0,
	} {
		if v, ok := got[name]; !ok || v != want {
			t.Errorf("%s is %v (there: %v), want %v", name, v, ok, want)
		}
	}
	last := raidstorage.TID(r.mirror.Status().LastTID).Time()
	if v := got["mirror_last_transaction_timestamp_seconds main"]; v != float64(last.UnixMicro())/1e6 {
		t.Errorf("last transaction at %v, want %v", v, last)
	}
	if _, ok := families["go_goroutines"]; !ok {
		t.Error("nothing of the process")
	}
	for _, name := range []string{"recovery_transactions_to_do a main", "backend_lag_transactions a main"} {
		if v, ok := got[name]; ok {
			t.Errorf("nothing was compared yet, and %s is %v", name, v)
		}
	}
}

// The Prometheus library panics on labels that are not valid UTF-8.
func TestMetricsOfNamesThatAreNotUTF8(t *testing.T) {
	t.Parallel()
	address := serveNamed(t, "m\xe9", "b\xff", admin.Config{})
	q, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+address+"/metrics", nil)
	if err != nil {
		t.Fatal(err)
	}
	transport := new(http.Transport)
	defer transport.CloseIdleConnections()
	r, err := transport.RoundTrip(q)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	text, err := io.ReadAll(r.Body)
	if want := `zeoraid_backend_commits_total{backend="\"b\\xff\"",mirror="\"m\\xe9\""} 0`; err != nil || !strings.Contains(string(text), want) {
		t.Errorf("%v: no %s in\n%s", err, want, text)
	}
}
