package compat

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// TestServerDirectory checks that the notes of a release still identify the server's state directory after the
// mirrors have been reordered, and prevent a renamed mirror from starting without its membership record.
func TestServerDirectory(t *testing.T) {
	t.Parallel()
	if dir := recording(); dir != "" {
		site := t.TempDir()
		c, err := loadMirrors(t, site, "main", "main.fs", "catalog", "catalog.fs")
		testutil.Must(t, err)
		opened, err := running.Open(t.Context(), c, nil)
		testutil.Must(t, err)
		testutil.Must(t, opened.Close())
		saveMirrors(t, dir+"/server-dir", site)
	}
	for _, fixture := range released(t, "server-dir") {
		site := t.TempDir()
		testutil.Must(t, os.CopyFS(site, os.DirFS(fixture)))
		c, err := loadMirrors(t, site, "catalog", "catalog.fs", "main", "main.fs")
		testutil.Must(t, err)
		if got := filepath.Base(c.HostStateDir()); got != "main-state" {
			t.Errorf("%s: the server's state directory is %s", fixture, got)
		}
		if _, err := loadMirrors(t, site, "renamed", "main.fs"); err == nil || !strings.Contains(err.Error(), "main-state") {
			t.Errorf("%s: a renamed mirror caused %v", fixture, err)
		}
	}
}

// loadMirrors loads a configuration from pairs of a mirror's name and its file in dir.
func loadMirrors(t *testing.T, dir string, pairs ...string) (*config.Config, error) {
	t.Helper()
	lines := []string{"<zeo>", "address 127.0.0.1:9100", "</zeo>"}
	for ; len(pairs) > 0; pairs = pairs[2:] {
		lines = append(lines, "<raidstorage "+pairs[0]+">", "state-dir "+dir+"/"+pairs[0]+"-state",
			"<filestorage a>", "path "+dir+"/"+pairs[1], "</filestorage>", "</raidstorage>")
	}
	path := filepath.Join(t.TempDir(), "zeo.conf")
	writeListing(t, path, lines)
	return config.Load(path, config.Options{})
}
