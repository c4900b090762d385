package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// treeOf describes every file and directory below dir.
func treeOf(t *testing.T, dir string) (all []string) {
	t.Helper()
	err := filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			all = append(all, fmt.Sprint(path, info.Mode(), info.Size(), info.ModTime()))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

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

// stopWhenReady cancels a server when it prints its first line.
type stopWhenReady context.CancelFunc

func (stop stopWhenReady) Write(b []byte) (int, error) {
	stop()
	return len(b), nil
}

func TestCheckAgreesWithServe(t *testing.T) {
	t.Parallel()
	const timeout = "open-timeout 1"
	for name, c := range map[string]struct {
		edits     []string
		want      string // after the file's name
		ranBefore bool
	}{
		"valid":                      {want: " is valid: 0 errors, 0 warnings"},
		"schedule":                   {edits: []string{timeout, "pack-schedule sun 3:00 Europe/Berlin\npack-retention 7d"}, want: " is valid: 0 errors, 0 warnings"},
		"schedule without retention": {edits: []string{timeout, "pack-schedule sun 3:00 UTC"}, want: ":10: error: pack-schedule: the key pack-retention is missing"},
		"retention without a unit":   {edits: []string{timeout, "pack-schedule sun 3:00 UTC\npack-retention 7"}, want: ":11: error: pack-retention: 7s is too short"},
		"unknown key":                {edits: []string{timeout, "open-timout 1"}, want: ":10: error: unknown key"},
		"unclosed section":           {edits: []string{"</raidstorage>", ""}, want: ":8: error: section <raidstorage> is not closed"},
		"missing token":              {edits: []string{"DIR/token", "DIR/none"}, want: ":6: error: token-file"},
		"invalid certificate":        {edits: []string{"</zeo>", "<ssl>\ncertificate DIR/token\nauthenticate DIR/token\n</ssl>\n</zeo>"}, want: ":3: error: <ssl>"},
		"socket without a directory": {edits: []string{"127.0.0.1:0", "DIR/none/socket"}, want: ":2: error: address"},
		"socket used twice":          {edits: []string{"127.0.0.1:0", "DIR/s"}, want: ":5: error: address"},
		"state below a file":         {edits: []string{"DIR/new", "DIR/token"}, want: ":9: error: state-dir"},
		"disk missing at first":      {edits: []string{"DIR/b/", "DIR/c/"}, want: ":16: error: path"},
		"disk missing later":         {edits: []string{"DIR/b/", "DIR/c/"}, want: ":16: warning: path", ranBefore: true},
		"database is a directory":    {edits: []string{"DIR/b/Data.fs", "DIR/b"}, want: ":16: error: path"},
		"blob directory is a file":   {edits: []string{"b/blobs", "b/file"}, want: ":17: error: blob-dir"},
		"blobs in new directories":   {edits: []string{"b/blobs", "c/d/blobs"}, want: ":17: warning: blob-dir"},
		"blobs on one backend":       {edits: []string{"blob-dir DIR/b/blobs", ""}, want: ":8: error: "},
		"missing backup key":         {edits: []string{timeout, "<backup x>\nurl DIR/archive\nkey-file DIR/none\n</backup>"}, want: ":12: warning: key-file"},
		"log without a directory":    {edits: []string{"</admin>", "</admin>\n<eventlog>\n<logfile>\npath DIR/none/log\n</logfile>\n</eventlog>"}, want: ":10: warning: path"},
		"unknown user":               {edits: []string{"</admin>", "</admin>\n<runner>\nuser no-such-user\n</runner>"}, want: ":9: error: <runner> user"},
		"all errors are reported":    {edits: []string{timeout, "x", "DIR/token", "DIR/none", "b/blobs", "b/file"}, want: " is invalid: 3 errors"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := testutil.ShortDir(t)
			serve := func(path string) int {
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				return run(ctx, []string{"serve", "-config", path}, stopWhenReady(cancel), io.Discard)
			}
			if c.ranBefore {
				serve(writeCheckedConfig(t, dir))
			}
			path := writeCheckedConfig(t, dir, c.edits...)
			before := treeOf(t, dir)
			status, out, _ := runCommand(t, "check", "-config", path)
			if diff := cmp.Diff(treeOf(t, dir), before); diff != "" {
				t.Errorf("check has changed files:\n%s", diff)
			}
			if served := serve(path); !strings.Contains(out, path+c.want) || (status == 0) != (served == 0) {
				t.Errorf("check exits with %d and serve with %d; want %q in:\n%s", status, served, c.want, out)
			}
		})
	}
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
