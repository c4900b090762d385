package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func writeText(t *testing.T, path, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

const checkedConfig = `<zeo>
  address 127.0.0.1:0
</zeo>
<admin>
  address 127.0.0.1:0
  token-file DIR/token
</admin>
<raidstorage 1>
  state-dir DIR/new/state
  open-timeout 1
  <filestorage a>
    path DIR/a/Data.fs
    blob-dir DIR/a/blobs
  </filestorage>
  <filestorage b>
    path DIR/b/Data.fs
    blob-dir DIR/b/blobs
  </filestorage>
</raidstorage>
`

// writeCheckedConfig writes checkedConfig with edits, which are pairs of old and new text.
func writeCheckedConfig(t *testing.T, dir string, edits ...string) string {
	t.Helper()
	for _, name := range []string{"token", "a/file", "b/file"} {
		writeText(t, filepath.Join(dir, name), "0123456789abcdef")
	}
	path := filepath.Join(dir, "zeo.conf")
	writeText(t, path, strings.ReplaceAll(strings.NewReplacer(edits...).Replace(checkedConfig), "DIR", dir))
	return path
}

func TestCheckWhileServing(t *testing.T) {
	t.Parallel()
	path := writeCheckedConfig(t, testutil.ShortDir(t), "open-timeout 1", "cluster-mode single")
	startServer(t, "serve", "-config", path)
	runExpecting(t, exitClean, "is valid: 0 errors, 1 warning", "check", "-config", path)
	status, out, _ := runCommand(t, "check", "-C", path, "-json", "-strict")
	var got struct {
		Valid    bool
		Warnings []faultJSON
	}
	if err := json.Unmarshal([]byte(out), &got); err != nil || status != exitRecovering || !got.Valid || len(got.Warnings) != 1 || got.Warnings[0].Line != 10 {
		t.Errorf("status %d, %v: %s", status, err, out)
	}
	runExpecting(t, exitUnknown, "no such file", "check", "-config", path+".missing")
	runExpecting(t, exitUnknown, "zeoraid fs check", "check", "Data.fs")
}

func TestCheckListsOpenPortsWithoutAWarning(t *testing.T) {
	t.Parallel()
	dir := testutil.ShortDir(t)
	path := writeCheckedConfig(t, dir, "<zeo>", "<zeo>\naddress 0.0.0.0:8100\naddress DIR/socket", "token-file DIR/token", "")
	runExpecting(t, exitClean, "zeo at 0.0.0.0:8100: anyone who can reach it can read and change the databases", "check", "-strict", "-config", path)
	runExpecting(t, exitClean, "admin at 127.0.0.1:0: every user of this machine can control the server", "check", "-strict", "-config", path)
	_, out, _ := runCommand(t, "check", "-json", "-config", path)
	var got struct{ Ports []map[string]string }
	if err := json.Unmarshal([]byte(out), &got); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff([]map[string]string{
		{"address": "0.0.0.0:8100", "purpose": "zeo", "reach": "network", "requires": "nothing"},
		{"address": filepath.Join(dir, "socket"), "purpose": "zeo", "reach": "socket", "requires": "nothing"},
		{"address": "127.0.0.1:0", "purpose": "zeo", "reach": "machine", "requires": "nothing"},
		{"address": "127.0.0.1:0", "purpose": "admin", "reach": "machine", "requires": "nothing"},
	}, got.Ports); diff != "" {
		t.Error(diff)
	}
}
