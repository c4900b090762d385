//go:build interop

package interop_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// TestASiteWithEncryptedRecordsMovesIn uses the section of docs/setups/other-storages.md that replaces <serverencryptingstorage>.
func TestASiteWithEncryptedRecordsMovesIn(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	dir, program := t.TempDir(), build(ctx, t)
	old, conf := filepath.Join(dir, "zeo.conf"), filepath.Join(dir, "zeoraid.conf")
	pythonOutput(ctx, t, "encrypted.py", "create", filepath.Join(dir, "Data.fs"))
	section := strings.ReplaceAll(manual.Find(t, "setups/other-storages.md", "pack-gc false").Text, "/srv/plone/var/filestorage", dir)
	testutil.Must(t, os.WriteFile(old, []byte("<zeo>\naddress "+freeAddress(t)+"\n</zeo>\n"+section), 0o600))
	if out, err := command(ctx, program, "init", "-from", old, "-config", conf, filepath.Join(dir, "second")).CombinedOutput(); err != nil {
		t.Fatalf("%v:\n%s", err, out)
	}
	raid := serveProgram(ctx, t, program, "-config", conf, "-admin", freeAddress(t))
	raid.expect(ctx, t, 0, "in sync", "recover", "-wait", "second")
	raid.expect(ctx, t, 0, "packed", "pack")
	pythonOutput(ctx, t, "encrypted.py", "use", raid.zeo)
	raid.expect(ctx, t, 0, "identical", "verify")
	raid.stop(ctx, t)
}
