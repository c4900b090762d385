package config_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/config"
)

// warningsOf checks a file in dir with the given mirrors, and returns its warnings.
func warningsOf(t *testing.T, dir string, mirrors ...string) string {
	t.Helper()
	file := filepath.Join(dir, "zeoraid.conf")
	if err := os.WriteFile(file, []byte("<zeo>\naddress 127.0.0.1:8100\n</zeo>\n"+strings.Join(mirrors, "")), 0o600); err != nil {
		t.Fatal(err)
	}
	r, err := config.Check(file, config.Options{})
	if err != nil || len(r.Errors) > 0 {
		t.Fatal(r, err)
	}
	return fmt.Sprint(r.Warnings)
}

func mirrorSection(name, backendKeys, mirrorKeys string) string {
	return fmt.Sprintf("<raidstorage %s>\n<filestorage a>\npath $CONFIG_DIR/%[1]s.fs\n%s\n</filestorage>\n%s\n</raidstorage>\n", name, backendKeys, mirrorKeys)
}

// A mistyped path and an unmounted disk look the same.
func TestCheckWarnsOfADirectoryWithoutAnArchive(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	mirror := mirrorSection("main", "", "<backup b>\nurl $CONFIG_DIR/archive\n</backup>")
	if got := warningsOf(t, dir, mirror); !strings.Contains(got, "holds no archive") {
		t.Errorf("without a directory: %s", got)
	}
	store, err := config.Backup{URL: filepath.Join(dir, "archive")}.Store()
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(filepath.Join(dir, "archive"), 0o700); err != nil {
		t.Fatal(err)
	}
	if got := warningsOf(t, dir, mirror); !strings.Contains(got, "holds no archive") {
		t.Errorf("with an empty directory: %s", got)
	}
	if _, err := archive.Init(t.Context(), store, archive.Options{}); err != nil {
		t.Fatal(err)
	}
	if got := warningsOf(t, dir, mirror); strings.Contains(got, "url") {
		t.Errorf("with an archive: %s", got)
	}
}

func TestCheckWarnsOfPacksThatIgnoreOtherStorages(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	remote := "<zeoclient remote>\nserver 127.0.0.1:1\n</zeoclient>\n"
	for _, safe := range []string{remoteSection("127.0.0.1:1", ""), "<zeoclient remote>\nserver 127.0.0.1:1\npack-gc false\n</zeoclient>\n"} {
		if got := warningsOf(t, dir, safe, mirrorSection("files", "", "")); strings.Contains(got, "a pack of storage") {
			t.Errorf("%s: %s", safe, got)
		}
	}
	if got := warningsOf(t, dir, remote); strings.Contains(got, "pack-gc") {
		t.Errorf("one storage: %s", got)
	}
	got := warningsOf(t, dir, remote, mirrorSection("files", "", ""))
	if strings.Count(got, "a pack of storage") != 1 || !strings.Contains(got, `storage "remote"`) {
		t.Errorf("want a warning about remote alone: %s", got)
	}
}
