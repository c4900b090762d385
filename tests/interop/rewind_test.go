//go:build interop

package interop_test

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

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

// viewAndRewind runs the examples of docs/restore.md. Commands go to server, and Python clients to
// a proxy for the ZEO addresses.
func viewAndRewind(ctx context.Context, t *testing.T, server *raid, addresses ...string) {
	t.Helper()
	_, address := startFailoverProxy(ctx, t, server.program, addresses)
	script, err := filepath.Abs("testdata/rewind.py")
	if err != nil {
		t.Fatal(err)
	}
	example := func(language, part string) string {
		blocks := append(blocksOf(t, "restore.md", language), blocksOf(t, "restore-reference.md", language)...)
		i := slices.IndexFunc(blocks, func(block string) bool { return strings.Contains(block, part) })
		if i < 0 {
			t.Fatalf("docs/restore.md has no example with %q", part)
		}
		return blocks[i]
	}
	cmd := command(ctx, testutil.Python(t), script, address, example("python", "1@2026"), example("xml", "1@2026"),
		example("sh", "rewind -to 10:41"), example("sh", "rewind -to 040c"))
	cmd.Dir = t.TempDir()
	cmd.Env = append(cmd.Environ(), "ZEORAID_ADMIN="+server.admin, "PATH="+filepath.Dir(server.program)+":"+os.Getenv("PATH"))
	if out, err := cmd.CombinedOutput(); err != nil || !strings.HasSuffix(string(out), "done\n") {
		t.Fatalf("%v:\n%s\nserver: %s", err, out, server.output())
	}
	server.expect(ctx, t, 0, "identical", "verify", "-blobs")
}
