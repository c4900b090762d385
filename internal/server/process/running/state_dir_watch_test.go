package running_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"runtime"
	"runtime/metrics"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func loadOneMirror(t *testing.T) *config.Config {
	return configtest.Load(t, "<zeo>\naddress 127.0.0.1:0\n</zeo>\n"+configtest.MirrorSection("main", "", ""), nil)
}

// Each use of the state directory starts a goroutine. The test is not parallel, because the count is that of the process.
func TestIdleMirrorStartsFewGoroutines(t *testing.T) {
	runtime.GC() // starts the collector's own
	synctest.Test(t, func(t *testing.T) {
		const probes, perProbe = 20, 2
		configtest.Open(t, loadOneMirror(t))
		time.Sleep(time.Minute + time.Second)
		started := []metrics.Sample{{Name: "/sched/goroutines-created:goroutines"}}
		metrics.Read(started)
		before := started[0].Value.Uint64()
		time.Sleep(probes * 2 * time.Second)
		metrics.Read(started)
		if got := (started[0].Value.Uint64() - before) / probes; got > perProbe {
			t.Errorf("an idle mirror starts %d goroutines every two seconds, want at most %d", got, perProbe)
		}
	})
}

func TestRunningServerCopiesItsReferrersWithinTwoSeconds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := loadOneMirror(t)
		notes, _ := configtest.Open(t, c).Mirrors["main"].Notebook()
		synctest.Wait()
		testutil.Must(t, notes.WriteNote(t.Context(), statekinds.Referrers, json.RawMessage("{}")))
		time.Sleep(2 * time.Second)
		synctest.Wait()
		_, err := os.Stat(filepath.Join(filepath.Dir(c.Path), "main.fs"+statekinds.NotesSuffix))
		testutil.Must(t, err)
	})
}
