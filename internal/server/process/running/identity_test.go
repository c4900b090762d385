package running_test

import (
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
)

// The status shows a backend's location for operators, and the membership record uses a separate
// identity.
func TestBackendLocationIsSeparateFromItsIdentity(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	text := `<zeo>
  address 127.0.0.1:0
</zeo>
<raidstorage main>
  state-dir ` + filepath.Join(dir, "state") + `
  <filestorage file>
    path ` + filepath.Join(dir, "Data.fs") + `
  </filestorage>
  <mappingstorage memory>
  </mappingstorage>
</raidstorage>`
	got := make(map[string]string)
	for _, b := range configtest.Open(t, configtest.Load(t, text, nil)).Mirrors["main"].Status().Backends {
		got[b.Name] = b.Place
	}
	if diff := cmp.Diff(got, map[string]string{"file": filepath.Join(dir, "Data.fs"), "memory": "in memory"}); diff != "" {
		t.Errorf("places (got, want):\n%s", diff)
	}
	servers := []config.Address{{Host: "db1", Port: 8100}, {Path: "/run/zeo.sock"}}
	for storage, want := range map[string]string{"1": "db1:8100, /run/zeo.sock", "site": "db1:8100, /run/zeo.sock storage site"} {
		if got := config.Location(config.Storage{Kind: &config.ZEOClient{Servers: servers, Storage: storage}}); got != want {
			t.Errorf("a server's storage %q is at %q, want %q", storage, got, want)
		}
	}
}
