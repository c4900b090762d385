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

func TestViewAndRewind(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	server := serveTwoFiles(ctx, t, t.TempDir())
	viewAndRewind(ctx, t, server, server.zeo)
	server.stop(ctx, t)
}

// TestViewAndRewindInACluster sends the commands to the standby.
func TestViewAndRewindInACluster(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	c := newCluster(ctx, t, "one", "two")
	for _, h := range c.hosts {
		h.start(ctx)
	}
	c.awaitHealthy(ctx)
	standby := c.hosts[0]
	if standby == c.leader(ctx) {
		standby = c.hosts[1]
	}
	viewAndRewind(ctx, t, &raid{process: standby.raid, program: c.program, admin: standby.admin}, c.hosts[0].zeo, c.hosts[1].zeo)
	c.stopAll(ctx)
}

// viewAndRewind runs the examples of docs/guide/restore.md. Commands go to server, and Python clients to
// a proxy for the ZEO addresses.
func viewAndRewind(ctx context.Context, t *testing.T, server *raid, addresses ...string) {
	t.Helper()
	_, address := startFailoverProxy(ctx, t, server.program, addresses)
	script, err := filepath.Abs("testdata/rewind.py")
	if err != nil {
		t.Fatal(err)
	}
	// The tests of cmd/zeoraid check the output that the manual shows for these commands.
	example := func(page, words string) string {
		block, err := manual.Lookup(page, words)
		if err != nil {
			t.Fatal(err)
		}
		return strings.Replace(block.Text, " -config /etc/zeoraid/zeoraid.conf", "", 1)
	}
	cmd := command(ctx, testutil.Python(t), script, address,
		example("reference/recovery.md", "ZEO.client("), example("reference/recovery.md", "<demostorage>"),
		example("guide/restore.md", "-to 10:41"), example("guide/restore.md", "-to 040c5e9ef1e2d3c4"))
	cmd.Dir = t.TempDir()
	cmd.Env = append(cmd.Environ(), "ZEORAID_ADMIN="+server.admin, "PATH="+filepath.Dir(server.program)+":"+os.Getenv("PATH"))
	if out, err := cmd.CombinedOutput(); err != nil || !strings.HasSuffix(string(out), "done\n") {
		t.Fatalf("%v:\n%s\nserver: %s", err, out, server.output())
	}
	server.expect(ctx, t, 0, "identical", "verify", "-blobs")
}
