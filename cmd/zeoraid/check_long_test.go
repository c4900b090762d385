//go:build long

package main

import (
	"context"
	"fmt"
	"io"
	"io/fs"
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
