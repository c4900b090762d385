package running_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestIdleServerFindsLostFilesWithinAnIntervalThatGrowsWithItsStorages(t *testing.T) {
	t.Parallel()
	for storages, interval := range map[int]time.Duration{1: 2 * time.Second, 20: 2 * time.Second, 21: 4 * time.Second, 101: 10 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			text := "<zeo>\naddress 127.0.0.1:0\n</zeo>\n" + configtest.MirrorSection("main", "", "")
			for i := range storages - 1 {
				text += fmt.Sprintf("<mappingstorage other%d>\n</mappingstorage>\n", i)
			}
			c := configtest.Load(t, text, nil)
			m := configtest.Open(t, c).Mirrors["main"]
			time.Sleep(time.Minute) // ends with a round of checks
			synctest.Wait()

			record := filepath.Join(c.Storages[0].Kind.(*config.Mirror).StateDir, statekinds.RecordFile)
			testutil.Must(t, os.Remove(record), os.Remove(filepath.Join(filepath.Dir(c.Path), "main.fs")))
			wantNoticed := func(want bool) {
				t.Helper()
				synctest.Wait()
				_, err := os.Stat(record)
				if recreated := err == nil; recreated != want {
					t.Errorf("%d storages: the record is recreated: %v, want %v", storages, recreated, want)
				}
				if reason := m.Status().Backends[0].Reason; (reason != "") != want {
					t.Errorf("%d storages: the backend reports %q, want a fault: %v", storages, reason, want)
				}
			}
			time.Sleep(interval - time.Millisecond)
			wantNoticed(false)
			time.Sleep(time.Millisecond)
			wantNoticed(true)
		})
	}
}
