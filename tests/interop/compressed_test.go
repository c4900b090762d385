//go:build interop

package interop_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// Clients that compress their records with zc.zlibstorage work as they do with Python's server and
// the same section. The server finds their references for a pack, and resolves conflicts.
func TestClientsThatCompress(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	dir := t.TempDir()
	conf := filepath.Join(dir, "zeo.conf")
	text := fmt.Sprintf(`%%import zc.zlibstorage
<zeo>
  address %[1]s
</zeo>
<serverzlibstorage 1>
  <raidstorage>
    state-dir %[2]s/state
    <filestorage a>
      path %[2]s/a.fs
    </filestorage>
    <filestorage b>
      path %[2]s/b.fs
    </filestorage>
  </raidstorage>
</serverzlibstorage>
`, freeAddress(t), dir)
	if err := os.WriteFile(conf, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	raid := serveProgram(ctx, t, build(ctx, t), "-config", conf, "-admin", freeAddress(t))
	pythonOutput(ctx, t, "compressed.py", raid.zeo)
	raid.stop(ctx, t)
}
