//go:build long || interop

package compat

import (
	"context"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// TestExitStatuses checks the exit statuses that monitoring plugins and scripts rely on.
func TestExitStatuses(t *testing.T) {
	t.Parallel()
	run := program(t, build(t))
	dir := t.TempDir()
	whole, damaged := filepath.Join(dir, "whole.fs"), filepath.Join(dir, "damaged.fs")
	s, err := filestorage.Open(t.Context(), whole, filestorage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	storagetest.Commit(t, s, map[raidstorage.OID]string{0: "\x80\x03cx\nY\nq\x00.\x80\x03N."})
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	b, err := os.ReadFile(whole)
	if err == nil {
		b[4+16] = 'x' // an invalid transaction status
		err = os.WriteFile(damaged, b, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}

	url := func(c *adminFixture) string {
		web := httptest.NewServer(c.server.Handler())
		t.Cleanup(web.Close)
		return web.URL
	}
	optimal, degraded, recovering := newAdminFixture(t), newAdminFixture(t), newAdminFixture(t)
	for _, c := range []*adminFixture{degraded, recovering} {
		if err := c.mirror.Disable(t.Context(), "a", ""); err != nil {
			t.Fatal(err)
		}
	}
	storagetest.Commit(t, recovering.mirror, map[raidstorage.OID]string{0: "one"})
	recovering.startRecovery(t)
	well, bad, soon := url(optimal), url(degraded), url(recovering)
	gone := httptest.NewServer(nil)
	gone.Close()

	for _, c := range []struct {
		args string
		want int
	}{
		{"", 3}, {"help", 0}, {"-h", 0}, {"no-such-verb", 3}, {"fs", 3}, {"fs help", 0}, {"status -no-such-flag", 3}, {"serve -h", 0},
		{"serve -config " + dir + "/none.conf", 3}, {"serve -data " + whole + " -listen 127.0.0.1:0 -admin none", 2},
		{"fs check " + whole, 0}, {"fs check " + damaged, 2}, {"fs check " + dir + "/none.fs", 3}, {"fs dump " + whole, 0}, {"fs dump " + damaged, 2},
		{"fs recover " + whole + " " + dir + "/1.fs", 0}, {"fs recover " + damaged + " " + dir + "/2.fs", 2}, {"fs recover " + whole + " " + damaged, 3},
		{"status -admin " + well, 0}, {"status -admin " + soon, 1}, {"status -admin " + bad, 2}, {"status -admin " + gone.URL, 3},
		{"details -admin " + well, 0}, {"details -admin " + soon, 1}, {"details -admin " + bad, 2}, {"details -admin " + gone.URL, 3},
		{"status -mirror other -admin " + well, 3},
		{"verify -admin " + well, 0}, {"reload -admin " + well, 0}, {"pack -dry-run -admin " + well, 0},
		{"verify -accept-damage -admin " + well, 0}, {"verify -blobs -accept-damage -admin " + well, 0},
		{"pack -to 2200-01-01 -admin " + well, 3},
		{"recover nobody -admin " + well, 3}, {"recover -admin " + well, 3},
		{"disable a -admin " + well, 0}, {"disable b -admin " + well, 2}, {"recover a -wait -admin " + well, 0},
		{"demote a -admin " + well, 0}, {"promote a -wait -admin " + well, 0},
		{"version", 0}, {"man", 0}, {"completion bash", 0}, {"completion zsh", 0}, {"completion fish", 0}, {"completion no-such-shell", 3},
		{"proxy -h", 0}, {"proxy", 3}, {"switchover -admin " + gone.URL, 3},
	} {
		if got, out := run(strings.Fields(c.args)...); got != c.want {
			t.Errorf("zeoraid %s: status %d, want %d\n%s", c.args, got, c.want, out)
		}
	}

	// Monitoring parses the status line. More performance data may follow.
	for url, want := range map[string]string{
		url(newAdminFixture(t)): `^optimal: mirror main: 2 of 2 backends in sync, c .* \| 'main_in_sync'=2;;;0;2 'main_c_lag'=(U|[\d.]+s)\s`,
		bad:                     `^degraded: mirror main: 1 of 2 backends in sync, a disabled, c .* \| 'main_in_sync'=1;;;0;2 `,
		soon:                    `^recovering: mirror main: 1 of 2 backends in sync, a recovering, c .* \| 'main_in_sync'=1;;;0;2 `,
		gone.URL:                `^unknown: `,
	} {
		if _, out := run("status", "-admin", url); !regexp.MustCompile(want).MatchString(out) || strings.Count(out, "\n") != 1 {
			t.Errorf("the status line is %q, want %s", out, want)
		}
	}
}

// startRecovery starts a recovery of backend a that runs until the test ends.
func (c *adminFixture) startRecovery(t *testing.T) {
	t.Helper()
	hang := make(chan *storagetest.FaultyStorage, 1)
	c.opened = func(f *storagetest.FaultyStorage) {
		f.Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.HangHard})
		hang <- f
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = c.mirror.Recover(ctx, "a") // it is interrupted
	}()
	f := <-hang
	if err := f.WaitFor(t.Context(), storagetest.CallVote, 1); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		cancel()
		f.Release()
		<-ended
	})
}
