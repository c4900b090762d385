package admin_test

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/zeoraid/raidstorage/admin"
)

// TestTheManualListsEveryMetric checks that docs/metrics.md has one row for each metric, with its
// description, and no other rows.
func TestTheManualListsEveryMetric(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../docs/metrics.md")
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
		} else if row := "| `" + m[1] + "` | " + m[2]; !strings.Contains(string(page), row) {
			t.Errorf("docs/metrics.md lacks the row %s", row)
		}
	}
	if rows := strings.Count(string(page), "\n| `zeoraid_"); rows != metrics {
		t.Errorf("docs/metrics.md lists %d metrics, want %d", rows, metrics)
	}
}
