//go:build interop

package interop_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// TestMigrationMirrorsTwoZEOServers uses the configuration of docs/setups/zeo-backends.md for two ZEO servers, one with
// data and one empty.
func TestMigrationMirrorsTwoZEOServers(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	first, second := newRunzeo(t, filepath.Join(t.TempDir(), "db1")), newRunzeo(t, filepath.Join(t.TempDir(), "db2"))
	for _, server := range []*runzeo{first, second} {
		catalog := fmt.Sprintf("<filestorage catalog>\npath %s/catalog.fs\nblob-dir %[1]s/catalog-blobs\n</filestorage>\n", server.dir)
		testutil.Must(t, os.WriteFile(server.conf, append(read(t, server.conf), catalog...), 0o600))
		server.start(ctx, t)
	}
	visit := func(address string) [2]int {
		s := &site{address: address}
		v := s.visitors(ctx, t)
		v.waited(t, address)
		v.end(ctx, t)
		return s.count(ctx, t)
	}
	want := func(address string, blobs [2]int) {
		t.Helper()
		if n := (&site{address: address}).count(ctx, t); n != blobs {
			t.Errorf("%s has %d blobs, want %d", address, n, blobs)
		}
	}
	written := visit(first.address)
	dir := t.TempDir()
	raid := &raid{program: build(ctx, t), zeo: freeAddress(t), admin: freeAddress(t)}
	replace := strings.NewReplacer("0.0.0.0:8100", raid.zeo, "/srv/zeoraid", dir, " etc/", " "+dir+"/",
		"db1:8100", first.address, "db2:8100", second.address)
	conf := replace.Replace(manual.Find(t, "setups/zeo-backends.md", "<zeoclient first>").Text)
	_, mirror, _ := strings.Cut(conf, "<raidstorage 1>")
	conf += "<raidstorage catalog>" + strings.NewReplacer("1-state", "catalog-state", "</zeoclient>", "storage catalog\n</zeoclient>").Replace(mirror)
	conf += "<admin>\n  address " + raid.admin + "\n</admin>\n"
	if err := os.WriteFile(filepath.Join(dir, "zeoraid.conf"), []byte(conf), 0o600); err != nil {
		t.Fatal(err)
	}
	shell := func(block string) *exec.Cmd {
		cmd := command(ctx, "sh", "-c", replace.Replace(block))
		cmd.Env = append(os.Environ(), "PATH="+filepath.Dir(raid.program)+":"+os.Getenv("PATH"))
		return cmd
	}
	serve := manual.Find(t, "setups/zeo-backends.md", "zeoraid serve -config /srv/zeoraid")
	raid.process = start(t, shell("exec "+serve.Text))
	serve.Check(strings.Replace(raid.readyLine(t), " catalog", "", 1))
	want(raid.zeo, written)
	status := manual.Find(t, "guide/moving.md", "zeoraid status -config etc/")
	within(t, time.Minute, "both backends to be in sync", func() bool {
		out, err := shell(onWideTerminal(status.Text)).Output()
		if err == nil {
			status.Check(string(out))
		}
		return err == nil
	})
	raid.expect(ctx, t, 0, "", "verify")
	want(second.address, written)

	// The second server misses commits, and is restarted as after a full disk.
	second.stop(ctx, t)
	written = visit(raid.zeo)
	second.start(ctx, t)
	raid.expect(ctx, t, 0, "in sync", "recover", "-wait", "second", "-mirror", "1", "-mirror", "catalog")
	want(second.address, written)

	// A client commits directly to the second server.
	visit(second.address)
	written = visit(raid.zeo)
	within(t, time.Minute, "both mirrors to report the divergence", func() bool {
		_, out := raid.run(ctx, t, "details")
		_, catalog, _ := strings.Cut(out, "mirror catalog")
		return strings.Contains(strings.TrimSuffix(out, catalog), "has diverged") && strings.Contains(catalog, "has diverged")
	})
	want(raid.zeo, written)
}

// TestMigrationMistakesProduceTheDocumentedMessages makes each mistake in the table of
// docs/guide/moving.md, in order. The table must contain the resulting message. The site has first followed the README.
func TestMigrationMistakesProduceTheDocumentedMessages(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	s := newSite(ctx, t)
	s.follow(ctx, t, manual.Find(t, "guide/moving.md", "bin/zeoserver start"))
	s.followReadme(ctx, t)
	s.types(ctx, t, "rm var/filestorage/*.notes") // the mistakes are those of a first migration
	written := s.count(ctx, t)
	s.follow(ctx, t, manual.Find(t, "guide/moving.md", "zeoraid init -from"))
	path := filepath.Join(s.root, "etc/zeoraid.conf")
	good := strings.ReplaceAll(string(read(t, path)), "</raidstorage>", "  open-timeout 1\n</raidstorage>")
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
	s.requireIdenticalBackends(ctx, t)
	s.end(ctx, t)
	withoutBlobs := strings.Replace(good, s.replace.Replace("blob-dir /mnt/disk2/plone/storage-catalog/blobs"), "", 1)
	if out := serveWith(withoutBlobs); !strings.Contains(out, "has no blob-dir") {
		t.Errorf("the refusal does not name the missing key:\n%s", out)
	}
	s.types(ctx, t, "bin/zeoserver start") // as after any start that fails
	if n := s.count(ctx, t); n != written {
		t.Errorf("after a failed start, the old server has %d blobs, want %d", n, written)
	}

	// A mirror that has run before starts without the second disk.
	testutil.Must(t, os.WriteFile(path, []byte(good), 0o600))
	s.types(ctx, t, "mv /mnt/disk2 /mnt/unmounted\nbin/zeoserver stop\nzeoraid serve -config etc/zeoraid.conf\n")
	status := s.fails(ctx, t, onWideTerminal("zeoraid status -config etc/zeoraid.conf"))
	if strings.Count(status, "is degraded") != 2 || !strings.Contains(status, "does not exist") {
		t.Errorf("the status does not give the cause:\n%s", status)
	}
	s.end(ctx, t)
	s.types(ctx, t, "rm -r etc/*-state")
	missing := serveWith(good)
	if !strings.Contains(missing, "does not exist; mount its disk") {
		t.Errorf("the refusal does not name the missing disk:\n%s", missing)
	}

	// The disk is new. Against the page's advice, the operator copies the catalog to it, and a blob gets damaged.
	s.types(ctx, t, strings.Join(regexp.MustCompile(`install -d -m 750 -o \d+ \S+`).FindAllString(missing, -1), " && "))
	s.types(ctx, t, `copy=/mnt/disk2/plone/storage-catalog
cp var/filestorage/catalog.fs $copy/Data.fs
cp -a var/blobstorage-catalog $copy/blobs
sed -i s/blob/junk/ "$(find $copy/blobs/0x00 -name '*.blob' | sort | tail -1)"
zeoraid serve -config etc/zeoraid.conf -force 1/first`)
	s.types(ctx, t, "zeoraid recover -wait second -mirror 1")
	verify := manual.Find(t, "guide/moving.md", "zeoraid verify")
	verify.Text = strings.Replace(verify.Text, "verify", "verify -blobs", 1)
	verify.Output = strings.Replace(verify.Output, "; blobs were not compared", "", 1)
	if out := s.fails(ctx, t, verify.Text); !strings.Contains(out, "other contents") {
		t.Errorf("the damaged blob is not reported:\n%s", out)
	}
	s.types(ctx, t, `sed -i s/junk/blob/ $(grep -rl junk /mnt/disk2/plone/storage-catalog/blobs/0x00)`)
	s.follow(ctx, t, verify)
	s.types(ctx, t, "zeoraid disable first -mirror 1 -mirror catalog")
	if n := s.count(ctx, t); n != written {
		t.Errorf("the second disk has %d blobs, want %d", n, written)
	}

	rows := regexp.MustCompile("(?m)^\\| `([^`]+)`[^|]* \\|.*\\|.*\\|$").FindAllStringSubmatch(
		strings.SplitAfter(string(read(t, "../../docs/guide/moving.md")), "## What goes wrong")[1], -1)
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
