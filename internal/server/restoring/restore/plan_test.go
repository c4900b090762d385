package restore

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// afterSurvey calls do once, when [Plan.Make] checks its context after it has opened the sources.
type afterSurvey struct {
	context.Context
	plan *Plan
	do   func()
}

func (c *afterSurvey) Err() error {
	if do := c.do; do != nil && len(c.plan.Mirrors) > 0 && len(c.plan.Mirrors[0].Sources) > 0 {
		c.do = nil
		do()
	}
	return c.Context.Err()
}

// A standalone server holds no lock on its state directory while it cuts the files.
func TestAPreviewThatAnEarlierRestoreOvertakesAsksToBeRepeated(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path, conf, state := filepath.Join(dir, "Data.fs"), filepath.Join(dir, "zeoraid.conf"), decision.Dir(filepath.Join(dir, "state"))
	s, err := filestorage.Open(t.Context(), path, filestorage.Options{})
	testutil.Must(t, err)
	storagetest.Commit(t, s, map[storage.OID]string{0: "kept"})
	kept, err := os.Stat(path)
	testutil.Must(t, err)
	storagetest.Commit(t, s, map[storage.OID]string{0: "cut"})
	testutil.Must(t, s.Close())
	const format = "<zeo>\naddress %s/zeo.sock\n</zeo>\n<raidstorage 1>\nstate-dir %s\n<filestorage a>\npath %s\n</filestorage>\n</raidstorage>\n"
	testutil.Must(t, errors.Join(os.WriteFile(conf, fmt.Appendf(nil, format, dir, state, path), 0o600), os.Mkdir(string(state), 0o700)))
	cfg, err := config.Load(conf, config.Options{})
	testutil.Must(t, err)
	testutil.Must(t, state.Save(&decision.Decision{ID: "earlier", State: decision.Pending}))

	plan := &Plan{Request: Request{Config: cfg}}
	defer plan.Close()
	err = plan.Make(&afterSurvey{t.Context(), plan, func() {
		testutil.Must(t, errors.Join(state.Save(&decision.Decision{ID: "earlier", State: decision.Begun}), os.Truncate(path, kept.Size())))
	}})
	if hint := location.Hint(err); !strings.Contains(hint, "repeat the command") {
		t.Errorf("error %v, with the hint %q", err, hint)
	}
}
