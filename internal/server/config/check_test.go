package config_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
)

// A mistyped path and an unmounted disk look the same.
func TestCheckWarnsOfADirectoryWithoutAnArchive(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	mirror := configtest.MirrorSection("main", "", "<backup b>\nurl $CONFIG_DIR/archive\n</backup>")
	if got := configtest.WarningsOf(t, dir, mirror); !strings.Contains(got, "holds no archive") {
		t.Errorf("without a directory: %s", got)
	}
	store, err := config.Backup{URL: filepath.Join(dir, "archive")}.Store()
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(filepath.Join(dir, "archive"), 0o700); err != nil {
		t.Fatal(err)
	}
	if got := configtest.WarningsOf(t, dir, mirror); !strings.Contains(got, "holds no archive") {
		t.Errorf("with an empty directory: %s", got)
	}
	if _, err := archive.Init(t.Context(), store, archive.Options{}); err != nil {
		t.Fatal(err)
	}
	if got := configtest.WarningsOf(t, dir, mirror); strings.Contains(got, "url") {
		t.Errorf("with an archive: %s", got)
	}
}

func TestCheckWarnsOfPacksThatIgnoreOtherStorages(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	remote := "<zeoclient remote>\nserver 127.0.0.1:1\n</zeoclient>\n"
	for _, safe := range []string{configtest.RemoteSection("127.0.0.1:1", ""),
		"<zeoclient remote>\nserver 127.0.0.1:1\npack-gc false\n</zeoclient>\n"} {
		got := configtest.WarningsOf(t, dir, safe, configtest.MirrorSection("files", "", ""))
		if strings.Contains(got, "a pack of storage") {
			t.Errorf("%s: %s", safe, got)
		}
	}
	if got := configtest.WarningsOf(t, dir, remote); strings.Contains(got, "pack-gc") {
		t.Errorf("one storage: %s", got)
	}
	got := configtest.WarningsOf(t, dir, remote, configtest.MirrorSection("files", "", ""))
	if strings.Count(got, "a pack of storage") != 1 || !strings.Contains(got, `storage "remote"`) {
		t.Errorf("want a warning about remote alone: %s", got)
	}
}
