//go:build interop && compare

package interop_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

// TestSpeedOfCachedLoads compares the loads of two servers on two files each, of which the second has no
// record cache. The data has 3 MB.
func TestSpeedOfCachedLoads(t *testing.T) {
	ctx := speedContext(t)
	program := build(ctx, t)
	serve := func(t *testing.T, cacheSize string) *raid {
		dir := t.TempDir()
		path := filepath.Join(dir, "zeo.conf")
		conf := fmt.Appendf(nil, `<zeo>
  address %s
</zeo>
<admin>
  address %s
</admin>
<raidstorage 1>
  cache-size %s
  state-dir %[4]s/state
  <filestorage a>
    path %[4]s/a.fs
  </filestorage>
  <filestorage b>
    path %[4]s/b.fs
  </filestorage>
</raidstorage>
`, freeAddress(t), freeAddress(t), cacheSize, dir)
		if err := os.WriteFile(path, conf, 0o600); err != nil {
			t.Fatal(err)
		}
		return serveProgram(ctx, t, program, "-config", path)
	}
	for _, cacheSize := range []string{"64MB", "300KB"} {
		t.Run(cacheSize, func(t *testing.T) {
			with, without := serve(t, cacheSize), serve(t, "off")
			all, err := benchmark(ctx, program, "-time", "300ms", "-objects", "10000", "-bytes", "300",
				with.zeo, without.zeo, "-pid", fmt.Sprint(with.Pid()), "-peer-pid", fmt.Sprint(without.Pid()))
			if err != nil {
				t.Fatal(err)
			}
			for _, m := range all {
				t.Logf("%-24s %7.0f/s, without a cache %7.0f/s, ratio %.2f; CPU us: %.1f, without a cache %.1f",
					m.what(), m.PerSecond, m.Peer, m.Ratio, m.CPU, m.PeerCPU)
			}
		})
	}
}
