package admin_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func TestCommitLatencyIsChartedForEachInterval(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var status atomic.Pointer[zeoserver.Status]
		status.Store(&zeoserver.Status{Commits: 100, CommitTime: time.Hour})
		r := newRig(t, func(cfg *admin.Config) {
			cfg.Server = func() map[string]zeoserver.Status { return map[string]zeoserver.Status{"main": *status.Load()} }
		})
		time.Sleep(15 * time.Second) // between two samples
		status.Store(&zeoserver.Status{Commits: 105, CommitTime: time.Hour + 10*time.Millisecond, Standby: zeoserver.StandbyStatus{ForwardedCommits: 1}})
		time.Sleep(10 * time.Second)
		if _, series := r.ask("GET", "/page/hour", ""); !strings.Contains(series, `"commit_latency":[null,2.5]`) {
			t.Errorf("the series: %s", series)
		}
		if _, page := r.ask("GET", "/", ""); !strings.Contains(page, "Mean commit latency <b>2.5 ms</b>") {
			t.Errorf("the page lacks the latest value:\n%s", page)
		}
	})
}
