//go:build long

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func TestCopyRefusesBeforeWriting(t *testing.T) {
	t.Parallel()
	d := t.TempDir()
	site := siteWithDeletedFolder(t, d+"/a.fs", d+"/a")
	diverged := siteWithDeletedFolder(t, d+"/b.fs", d+"/b")
	commitRecords(t, site, 55, "", "", map[storage.OID]string{4: linkedRecord("Left")})
	commitRecords(t, diverged, 55, "", "", map[storage.OID]string{4: linkedRecord("Right")})
	diverged.Close()
	unrelated := intactFile(t)
	copyTo := func(dest string, flags ...string) []string {
		return append([]string{"copy", "-blob-dir", d + "/a", d + "/a.fs", dest}, flags...)
	}
	runExpecting(t, 0, "2 transactions", copyTo(d+"/c.fs", "-dest-blob-dir", d+"/c", "-at", "2025-03-31T10:41Z")...)
	wantCopyOf(t, site, 35, d+"/c.fs", d+"/c")
	backup := emptyArchive(t, d+"/archive", nil)
	runExpecting(t, 0, "", copyTo(backup)...)

	wantRefusal(t, filepath.Dir(unrelated), "no transaction in common", copyTo(unrelated)...)
	wantRefusal(t, d, "has diverged", copyTo(d+"/b.fs", "-dest-blob-dir", d+"/b")...)
	wantRefusal(t, d, "does not continue", "copy", "-blob-dir", d+"/b", d+"/b.fs", backup)
	wantRefusal(t, d, "does not continue", "copy", unrelated, backup)
	wantRefusal(t, d, "after the requested time", copyTo(d+"/c.fs", "-dest-blob-dir", d+"/c", "-at", "2025-03-31T10:01Z")...)
	wantRefusal(t, d, "is empty", copyTo(d+"/c.fs", "-dest-blob-dir", d+"/elsewhere")...)
	wantRefusal(t, d, "are the same", copyTo(d+"/c.fs", "-dest-blob-dir", d+"/a")...)
	wantRefusal(t, d, "are the same", copyTo(d+"/a.fs")...)
	wantRefusal(t, d, "is not empty", copyTo(d+"/new.fs", "-dest-blob-dir", d+"/b")...)
	wantRefusal(t, d, "hint: specify one with -dest-blob-dir", copyTo(d+"/new.fs")...)
	wantRefusal(t, d, "hint: specify it with -blob-dir", "copy", d+"/a.fs", d+"/new.fs")
	wantRefusal(t, d, "hint: specify it with -blob-dir", "copy", d+"/a.fs", emptyArchive(t, d+"/empty", nil))
	wantRefusal(t, d, "no transaction at or before", copyTo(d+"/new.fs", "-at", "2024-01-01")...)
	wantRefusal(t, d, "backup init", copyTo(d+"/unmounted/")...)
	wantRefusal(t, d, "exclude each other", copyTo(d+"/new.fs", "-at", "1h", "-follow")...)
	wantRefusal(t, d, "no such file", "copy", d+"/missing.fs", d+"/new.fs")
	if err := site.Pack(t.Context(), storage.PackOptions{Through: minuteTID(55), GC: true}); err != nil {
		t.Fatal(err)
	}
	runExpecting(t, 3, "it was packed to", copyTo(d+"/new.fs", "-at", "2025-03-31T10:41Z")...)
}

func TestCopyResumesAfterAMissingBlob(t *testing.T) {
	t.Parallel()
	d := t.TempDir()
	siteWithDeletedFolder(t, d+"/a.fs", d+"/a")
	if err := os.Remove(filepath.Join(d, "a", blobdir.File(blobdir.Bushy, 6, minuteTID(50)))); err != nil {
		t.Fatal(err)
	}
	args := []string{"copy", d + "/a.fs", d + "/b.fs", "-blob-dir", d + "/a", "-dest-blob-dir", d + "/b"}
	runExpecting(t, 3, "the blob of object 0000000000000006", args...)
	if _, err := os.Stat(d + "/b.fs"); err == nil {
		t.Error("the incomplete copy has its final name")
	}
	wantRefusal(t, d, "has its blobs in", append(args, "-dest-blob-dir", d+"/elsewhere")...)
	out := runExpecting(t, 1, "missing blob: oid 0000000000000006", append(args, "-allow-missing-blobs")...)
	if left, _ := filepath.Glob(d + "/b.fs*"); !strings.Contains(out, " 1 transaction ") || len(left) != 4 {
		t.Errorf("want a resumed copy that leaves a file, its index and its sums, got %q:\n%s", left, out)
	}
	runExpecting(t, 1, "1 blob is missing", args...)
	runExpecting(t, 1, "missing blob: oid 0000000000000006", "copy", d+"/a.fs", "-blob-dir", d+"/a", emptyArchive(t, d+"/archive", nil), "-allow-missing-blobs")
	runExpecting(t, 1, "missing blob: oid 0000000000000006", "restore", d+"/archive", d+"/c.fs", "-blob-dir", d+"/c")
}

// awaitMinute waits until file holds the transaction of a minute.
func awaitMinute(t *testing.T, file string, minute int, ended chan int) {
	t.Helper()
	for tick, timeout := time.Tick(20*time.Millisecond), time.After(time.Minute); ; {
		if _, out, _ := runCommand(t, "log", file); strings.Contains(out, minuteTID(minute).String()) {
			return
		}
		select {
		case <-tick:
		case status := <-ended:
			t.Fatalf("the copy has ended with status %d", status)
		case <-timeout:
			t.Fatalf("%s does not reach minute %d", file, minute)
		}
	}
}

func TestCopyFollowsThroughRestartAndPack(t *testing.T) {
	t.Parallel()
	d := t.TempDir()
	sockets := testutil.ShortDir(t)
	conf := fmt.Sprintf("<zeo>\naddress %s/s\n</zeo>\n<filestorage 1>\npath %s/a.fs\nblob-dir %[2]s/a\n</filestorage>\n", sockets, d)
	if err := errors.Join(os.WriteFile(d+"/zeo.conf", []byte(conf), 0o600), siteWithDeletedFolder(t, d+"/a.fs", d+"/a").Close()); err != nil {
		t.Fatal(err)
	}
	server, stop := startServer(t, "serve", "-config", d+"/zeo.conf", "-admin", "127.0.0.1:0")
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	ended := make(chan int, 2)
	for _, args := range [][]string{ // the second follows the first
		{"copy", "-follow", sockets + "/s", d + "/b.fs", "-blob-dir", d + "/b"},
		{"copy", "-follow", d + "/b.fs", d + "/c.fs", "-blob-dir", d + "/b", "-dest-blob-dir", d + "/c"},
	} {
		go func() { ended <- run(ctx, args, io.Discard, io.Discard) }()
		awaitMinute(t, args[3], 50, ended)
	}
	stop()
	server.exitStatus(t)
	site, err := filestorage.Open(t.Context(), d+"/a.fs", filestorage.Options{BlobDir: d + "/a"})
	if err != nil {
		t.Fatal(err)
	}
	// The pack leaves none of the transactions that the copies have.
	commitRecords(t, site, 51, "", "", map[storage.OID]string{0: linkedRecord("Site", 6), 6: blobClassRecord})
	commitRecords(t, site, 52, "", "", map[storage.OID]string{6: blobClassRecord})
	if err := errors.Join(site.Pack(t.Context(), storage.PackOptions{Through: minuteTID(52), GC: true}), site.Close()); err != nil {
		t.Fatal(err)
	}
	startServer(t, "serve", "-config", d+"/zeo.conf", "-admin", "127.0.0.1:0")
	commitRecords(t, client(t, sockets+"/s"), 53, "", "", map[storage.OID]string{6: blobClassRecord})
	awaitMinute(t, d+"/c.fs", 53, ended)
	interrupt()
	if a, b := <-ended, <-ended; a != 0 || b != 0 {
		t.Errorf("exit statuses after the signal: %d and %d", a, b)
	}
	// One of them deletes what the pack has removed.
	runExpecting(t, 0, "8 transactions", "fs", "check", "-blob-dir", d+"/c", d+"/c.fs")
}
