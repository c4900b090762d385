//go:build interop && compare

package interop_test

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// serve starts a mirror of the files in dirs, with a backup to url if it is set.
func (b *backupBench) serve(url string, dirs ...string) *raid {
	t := b.t
	conf := fmt.Sprintf("<zeo>\n address %s\n</zeo>\n<admin>\n address %s\n</admin>\n<raidstorage 1>\n", freeAddress(t), freeAddress(t))
	for i, dir := range dirs {
		conf += fmt.Sprintf(" <filestorage b%d>\n  path %s/Data.fs\n  blob-dir %[2]s/blobs\n </filestorage>\n", i, dir)
	}
	if url != "" {
		conf += fmt.Sprintf(" <backup local>\n  url %s\n </backup>\n", url)
	}
	path := filepath.Join(t.TempDir(), "zeoraid.conf")
	if err := os.WriteFile(path, []byte(conf+"</raidstorage>\n"), 0o666); err != nil {
		t.Fatal(err)
	}
	return serveProgram(b.ctx, t, b.program, "-config", path)
}

// TestSpeedOfBackupsAfterPack measures what a pack adds to the archive of a running server, and to
// repozo's repository.
func TestSpeedOfBackupsAfterPack(t *testing.T) {
	b := newBackupBench(t, 0.1)
	b.copy()
	b.peerBackup()
	server := b.serve(b.newArchive(), b.work+"/copy")
	b.awaitVerified(server)
	before, peerBefore := b.size("archive"), b.size("repozo")
	server.expect(b.ctx, t, 0, "", "pack", "-days", "0")
	b.run(b.repozo("--backup", "--gzip", "--file", b.work+"/copy/Data.fs"))
	server.stop(b.ctx, t)
	t.Logf("a pack adds %.0f bytes; peer %.0f bytes", b.size("archive")-before, b.size("repozo")-peerBefore)
}

// awaitVerified waits until the server has archived its log and has restored it as a test.
func (b *backupBench) awaitVerified(server *raid) {
	for tick := time.Tick(200 * time.Millisecond); ; <-tick {
		reply, err := http.Get("http://" + server.admin + "/metrics")
		if err != nil {
			b.t.Fatal(err)
		}
		metrics, _ := io.ReadAll(reply.Body)
		reply.Body.Close()
		if bytes.Contains(metrics, []byte("zeoraid_backup_verified_timestamp_seconds{")) {
			return
		}
	}
}

// TestSpeedOfBackedUpCommits measures two mirrors of two files by turns, one of them with a backup.
func TestSpeedOfBackedUpCommits(t *testing.T) {
	ctx := speedContext(t)
	b := &backupBench{t: t, ctx: ctx, program: build(ctx, t), work: t.TempDir()}
	with, without := b.serve(b.newArchive(), b.fresh("a"), b.fresh("b")), b.serve("", b.fresh("c"), b.fresh("d"))
	all, err := benchmark(ctx, b.program, "-work", "commit", "-clients", "1,8", "-time", "1s", with.zeo, without.zeo,
		"-pid", fmt.Sprint(with.Pid()), "-peer-pid", fmt.Sprint(without.Pid()))
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range all {
		t.Logf("%-24s %6.0f/s; without a backup %6.0f/s; ratio %.2f, of CPU per commit %.2f", m.what(), m.PerSecond, m.Peer, m.Ratio, m.CPU/m.PeerCPU)
	}
}
