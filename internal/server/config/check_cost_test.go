package config_test

import (
	"fmt"
	"runtime/metrics"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/setup/readiness"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// A server repeats the checks every two seconds, and each guarded look at a disk starts a goroutine.
// The test is not parallel, because the count is that of the process.
func TestRoundOfChecksMakesFewGuardedCalls(t *testing.T) {
	const mirrors, callsPerMirror = 20, 5
	record, err := statefile.Encode(raidstorage.Membership{})
	testutil.Must(t, err)
	files := map[string]string{"zeo.conf": "<zeo>\naddress 127.0.0.1:8100\n</zeo>\n"}
	for i := range mirrors {
		name := fmt.Sprint("m", i)
		files["zeo.conf"] += configtest.MirrorSection(name, "", "state-dir $CONFIG_DIR/"+name)
		files[name+"/membership.json"] = string(record)
	}
	path, watch := configtest.Write(t, files), readiness.NewWatch()
	started := []metrics.Sample{{Name: "/sched/goroutines-created:goroutines"}}
	metrics.Read(started)
	before := started[0].Value.Uint64()
	report, err := config.Check(path, config.Options{Watch: watch})
	metrics.Read(started)
	if err != nil || report.Config == nil {
		t.Fatalf("the findings are %v, %v", watch.Result.Findings, err)
	}
	if got := (started[0].Value.Uint64() - before) / mirrors; got > callsPerMirror {
		t.Errorf("a round starts %d goroutines for each mirror, want at most %d", got, callsPerMirror)
	}
}
