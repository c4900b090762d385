//go:build interop

package interop_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
)

// TestMigrationMirrorsTwoZEOServers uses the configuration of docs/moving.md for two ZEO servers, one with
// data and one empty.
func TestMigrationMirrorsTwoZEOServers(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	first, second := newRunzeo(t, filepath.Join(t.TempDir(), "db1")), newRunzeo(t, filepath.Join(t.TempDir(), "db2"))
	first.start(ctx, t)
	second.start(ctx, t)
	client(t, "fill", first.address, "20")
	dir := t.TempDir()
	raid := &raid{program: build(ctx, t), zeo: freeAddress(t), admin: freeAddress(t)}
	replace := strings.NewReplacer("0.0.0.0:8100", raid.zeo, "/srv/zeoraid", dir, "db1:8100", first.address, "db2:8100", second.address)
	conf := replace.Replace(manual.Find(t, "moving.md", "<zeoclient first>").Text) + "<admin>\n  address " + raid.admin + "\n</admin>\n"
	if err := os.WriteFile(filepath.Join(dir, "zeoraid.conf"), []byte(conf), 0o600); err != nil {
		t.Fatal(err)
	}
	shell := func(block string) *exec.Cmd {
		cmd := command(ctx, "sh", "-c", replace.Replace(block))
		cmd.Env = append(os.Environ(), "PATH="+filepath.Dir(raid.program)+":"+os.Getenv("PATH"))
		return cmd
	}
	serve := manual.Find(t, "moving.md", "zeoraid serve -config /srv/zeoraid")
	raid.process = start(t, shell("exec "+serve.Text))
	serve.Check(raid.readyLine(t))
	client(t, "check", raid.zeo, "20")
	status := manual.Find(t, "moving.md", "zeoraid status -config /srv/zeoraid")
	within(t, time.Minute, "both backends to be in sync", func() bool {
		out, err := shell(onWideTerminal(status.Text)).Output()
		if err == nil {
			status.Check(string(out))
		}
		return err == nil
	})
	raid.expect(ctx, t, 0, "", "verify")
	raid.stop(ctx, t)
	client(t, "check", second.address, "20")
}

// TestMigrationMistakesProduceTheDocumentedMessages makes each mistake in the table of
// docs/moving.md, in order. The table must contain the resulting message.
func TestMigrationMistakesProduceTheDocumentedMessages(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	s := newSite(ctx, t)
	s.follow(ctx, t, manual.Find(t, "moving.md", "bin/zeoserver start"))
	s.visitors(ctx, t).waited(t, "the old server") // waits until it listens
	s.follow(ctx, t, manual.Find(t, "moving.md", "zeoraid init -from"))
	path := filepath.Join(s.root, "etc/zeoraid.conf")
	good := strings.Replace(string(read(t, path)), "<raidstorage 1>", "<raidstorage 1>\n  open-timeout 1", 1)
	serveWith := func(conf string) string {
		if err := os.WriteFile(path, []byte(conf), 0o600); err != nil {
			t.Fatal(err)
		}
		return s.fails(ctx, t, "zeoraid serve -config etc/zeoraid.conf")
	}
	connects := func(command, blobs string) string {
		script, err := filepath.Abs("testdata/writer.py")
		if err != nil {
			t.Fatal(err)
		}
		return s.fails(ctx, t, interpreter(t, "RAIDSTORAGE_PYTHON")+" "+script+" "+command+" "+s.address+" "+blobs)
	}

	said := []string{serveWith(good)}
	s.types(ctx, t, "bin/zeoserver stop\nzeoraid serve -config etc/zeoraid.conf\n")
	said = append(said, s.fails(ctx, t, "parts/zeoserver/bin/runzeo"),
		connects("share", "var/blobstorage"), connects("check", "var/blobstorage"))
	s.end(ctx, t)
	said = append(said, serveWith(strings.Replace(good, s.replace.Replace("blob-dir /mnt/disk2/plone/blobs"), "", 1)))
	if err := os.RemoveAll(filepath.Join(s.root, "etc/1-state")); err != nil { // otherwise it would start without the backend
		t.Fatal(err)
	}
	said = append(said, serveWith(strings.ReplaceAll(good, "disk2", "disk3")))

	rows := regexp.MustCompile("(?m)^\\| `([^`]+)`[^|]* \\|.*\\|.*\\|$").FindAllStringSubmatch(
		strings.SplitAfter(string(read(t, "../../docs/moving.md")), "## What goes wrong")[1], -1)
	if len(rows) != len(said) {
		t.Fatalf("the table has %d messages, and the test makes %d mistakes", len(rows), len(said))
	}
	for i, row := range rows {
		if !strings.Contains(said[i], row[1]) {
			t.Errorf("the output for mistake %d does not contain %q:\n%s", i+1, row[1], said[i])
		}
	}
}

// fails runs commands that must fail, and returns their output.
func (s *site) fails(ctx context.Context, t *testing.T, commands string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	out, err := s.shell(ctx, commands).CombinedOutput()
	if err == nil || ctx.Err() != nil {
		t.Errorf("%s: %v\n%s", commands, err, out)
	}
	return string(out)
}
