//go:build long || interop

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

// runnerFile writes a configuration of a mirror in dir with the keys of a <runner>.
func runnerFile(t *testing.T, dir, keys string) string {
	t.Helper()
	text := "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<raidstorage 1>\nstate-dir " + dir + "/state\n"
	for _, m := range []string{"1", "2"} {
		if err := os.MkdirAll(filepath.Join(dir, m), 0o755); err != nil {
			t.Fatal(err)
		}
		text += fmt.Sprintf("<filestorage %s>\npath %s/%[1]s/Data.fs\nblob-dir %[2]s/%[1]s/blobs\n</filestorage>\n", m, dir)
	}
	text += "</raidstorage>\n<eventlog>\n<logfile>\npath " + dir + "/log\n</logfile>\n</eventlog>\n<runner>\nprogram runzeo\n" + keys + "\n</runner>\n"
	path := filepath.Join(dir, "zeo.conf")
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	return path
}
