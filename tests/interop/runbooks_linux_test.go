//go:build interop

package interop_test

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// serveLargeBlobs serves two databases with the blobs of downloads.py.
func serveLargeBlobs(ctx context.Context, t *testing.T) *raid {
	t.Helper()
	conf := "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<admin>\naddress 127.0.0.1:0\n</admin>\n"
	for _, name := range []string{"1", "catalog"} {
		conf += fmt.Sprintf("<raidstorage %s>\nstate-dir %s\n%s\n%s\n</raidstorage>\n",
			name, t.TempDir(), checkedFile("first", t.TempDir()), checkedFile("second", t.TempDir()))
	}
	server := startRaid(ctx, t, conf)
	pythonOutput(ctx, t, "downloads.py", "store", server.zeo, t.TempDir())
	return server
}

// Once ZEO's client discards partial downloads, this test fails, and the manual no longer needs the procedure.
func TestEmptyingTheBlobCacheCuresCorruptDownloads(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	server, cache := serveLargeBlobs(ctx, t), t.TempDir()
	want := func(state string) {
		t.Helper()
		if out := pythonOutput(ctx, t, "downloads.py", "read", server.zeo, cache); strings.Count(out, state+"\n") != 2 {
			t.Fatalf("want two %s blobs:\n%s", state, out)
		}
	}
	pythonOutput(ctx, t, "downloads.py", "cut", server.zeo, cache)
	want("corrupt")
	want("corrupt") // a restart alone does not help
	testutil.Must(t, os.RemoveAll(cache))
	want("intact")
}

func TestKernelSettingEndsTheWaitAfterANetworkCut(t *testing.T) {
	t.Parallel()
	if !isolate(t) {
		return
	}
	// The setting belongs to the network namespace, and only a new one has its loopback interface down.
	if lo, err := net.InterfaceByName("lo"); err != nil || lo.Flags&net.FlagUp != 0 {
		t.Fatalf("the test has no network of its own: %v, %v", lo, err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute) // the kernel's default is 15 minutes
	defer cancel()
	must(t, "", "ip", "link", "set", "lo", "up")
	server := serveLargeBlobs(ctx, t)
	must(t, "", "sh", "-c", manual.Find(t, "setups/clients.md", "sysctl").Text)
	client := startPython(ctx, t, "testdata/downloads.py", "idle", server.zeo, t.TempDir())
	lines := bufio.NewScanner(client.stdout)
	await := func(line string) {
		t.Helper()
		if !lines.Scan() || lines.Text() != line {
			t.Fatalf("the client prints %q, want %q: %s", lines.Text(), line, client.output())
		}
	}
	await("connected")
	must(t, "", "ip", "link", "set", "lo", "down")
	cut := time.Now()
	await("disconnected")
	if waited := time.Since(cut); waited > 100*time.Second { // generous, for a busy machine
		t.Errorf("the client has waited %v, and the page says about 75 s", waited)
	}
	must(t, "", "ip", "link", "set", "lo", "up")
	await("intact")
	await("intact")
}
