package daemon

import (
	"os"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
)

func TestServerHasMoreProcessorsOnlyWhileAJobTakesTurns(t *testing.T) {
	t.Setenv("GOMAXPROCS", "")
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	runtime.SetDefaultGOMAXPROCS()
	usual := runtime.GOMAXPROCS(0)
	synctest.Test(t, func(t *testing.T) {
		want := func(when string, n int) {
			t.Helper()
			if synctest.Wait(); runtime.GOMAXPROCS(0) != n {
				t.Errorf("%s: %d processors, want %d", when, runtime.GOMAXPROCS(0), n)
			}
		}
		disk := openargs.Of(WithJobProcessors(t.Context())).Disks.Of(os.Stat(t.TempDir()))
		request := func() { _ = disk.Do(loadhint.Background(t.Context()), func() error { return nil }) }
		request()
		want("without clients", usual)
		for range 3 {
			disk.NoteClient()
			request()
			time.Sleep(jobProcessorsFor / 2)
			want("during the job", max(usual, jobProcessors))
		}
		time.Sleep(jobProcessorsFor)
		want("after the job", usual)
	})
}
