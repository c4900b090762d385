//go:build interop

package interop_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// TestGettingStarted follows the tutorial in docs/getting-started.md, on free ports.
func TestGettingStarted(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	page := string(read(t, filepath.Join("..", "..", "docs", "getting-started.md")))
	blocks := regexp.MustCompile("(?s)```sh\n(.*?)\n```").FindAllStringSubmatch(page, -1)
	if len(blocks) != 4 || blocks[0][1] != "zeoraid serve" {
		t.Fatalf("the tutorial has other commands than this test runs: %q", blocks)
	}
	commit, disable, refill := blocks[1][1], blocks[2][1], blocks[3][1]

	dir := t.TempDir()
	server := serve(ctx, t, "-data", filepath.Join(dir, "zeoraid-data"), "-listen", freeAddress(t), "-admin", freeAddress(t))
	interpreter, err := filepath.Abs(testutil.Python(t))
	if err != nil {
		t.Fatal(err)
	}
	_, port, _ := strings.Cut(server.zeo, ":")
	run := func(script string, status int, want string) {
		t.Helper()
		cmd := exec.CommandContext(ctx, "sh", "-ec", strings.ReplaceAll(script, "8100", port))
		path := strings.Join([]string{filepath.Dir(server.program), filepath.Dir(interpreter), os.Getenv("PATH")}, ":")
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "PATH="+path, "ZEORAID_ADMIN="+server.admin)
		out, err := cmd.CombinedOutput()
		if cmd.ProcessState.ExitCode() != status || !strings.Contains(string(out), want) {
			t.Fatalf("%s\nwant exit status %d and %q, got %v:\n%s", script, status, want, err, out)
		}
	}
	run(commit, 0, "1\n")
	run("zeoraid status", 0, "optimal")
	run(disable, 2, "degraded")
	run(commit, 0, "2\n")
	run(refill, 0, "identical")
	server.stop(ctx, t)
}
