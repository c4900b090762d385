package daemon

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestHaltIsNotedAsSoonAsTheLastBackendIsLost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		sections := configtest.MirrorSection("main", "", "") + configtest.MirrorSection("other", "", "")
		c := configtest.Load(t, "<zeo>\naddress 127.0.0.1:0\n</zeo>\n"+sections, nil)
		m, dir := configtest.Open(t, c).Mirrors["main"], configtest.MirrorOf(c).StateDir
		configtest.Commit(t, m, "lost")
		d := &daemon{logger: slog.New(slog.DiscardHandler)}
		defer d.noteHalt(t.Context(), "main", dir, m)()
		synctest.Wait()
		if halt := decision.Dir(dir).Halt(); halt != nil {
			t.Fatalf("a healthy mirror has the note %+v", halt)
		}
		events := m.Watch(t.Context())
		testutil.Must(t, os.Truncate(filepath.Join(filepath.Dir(c.Path), "main.fs"), 0))
		for e := range events {
			if e.Kind == raidstorage.EventState {
				break
			}
		}
		synctest.Wait()
		if decision.Dir(dir).Halt() == nil {
			t.Error("the end of the log is not noted")
		}
	})
}
