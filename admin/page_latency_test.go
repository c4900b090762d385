package admin_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/base/latency"
	"github.com/zeoraid/raidstorage/storagetest"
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

func TestPercentilesAreChartedAndExported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var waits latency.Histogram
		waits.Observe(time.Minute) // before the interval
		start := time.Now()
		r := newRig(t, func(cfg *admin.Config) {
			cfg.Server = func() map[string]zeoserver.Status {
				status := zeoserver.Status{Start: start}
				latency.Of(&status).Commits[latency.LockWait] = waits.Counts()
				return map[string]zeoserver.Status{"main": status}
			}
		})
		time.Sleep(11 * time.Second)
		waits.Observe(7 * time.Millisecond)
		r.backend("b").Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Observe, Delay: 2 * time.Second})
		r.commit(r.mirror, "slow")
		time.Sleep(10 * time.Second)
		for path, wanted := range map[string][]string{
			"/page/hour": {`"Commits: lock wait":{"median":[null,7.5],"p99":[null,9.95]}`, `"Finish on b":{"median":[null,1750],"p99":[null,2485]}`},
			"/":          {"Finish on b <b>1750.0 ms, 99%: 2485.0 ms</b>", "Loads <b>no samples</b>"},
			"/metrics": {
				`zeoraid_zeo_commit_phase_seconds_bucket{phase="lock_wait",storage="main",le="0.01"} 1`,
				`zeoraid_zeo_commit_phase_seconds_count{phase="lock_wait",storage="main"} 2`,
				`zeoraid_backend_finish_seconds_sum{backend="a",mirror="main"} 0`,
				`zeoraid_backend_finish_seconds_sum{backend="b",mirror="main"} 2`,
				`zeoraid_zeo_load_seconds_count{storage="main"} 0`,
			},
		} {
			_, text := r.ask("GET", path, "")
			for _, want := range wanted {
				if !strings.Contains(text, want) {
					t.Errorf("%s lacks %s:\n%s", path, want, text)
				}
			}
		}
	})
}
