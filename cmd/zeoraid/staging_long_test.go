//go:build long

package main

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func TestRefreshDownloadsOnlyTheBlobsThatTheOldCopyLacks(t *testing.T) {
	t.Parallel()
	d := t.TempDir()
	site, bucket := archivedSite(t, d, 0)
	wantDownloads := func(want ...string) {
		t.Helper()
		got := slices.DeleteFunc(bucket.downloads(), func(object string) bool { return !strings.HasPrefix(object, "blob ") })
		if slices.Sort(got); !slices.Equal(got, want) {
			t.Errorf("downloaded %q, want %q", got, want)
		}
	}
	runExpecting(t, 0, "", "restore", bucket.url, d+"/old.fs", "-blob-dir", d+"/old", "-at", minuteTID(4).String())
	if err := errors.Join(os.Remove(blobOfMinute(d+"/old", 2)), os.WriteFile(blobOfMinute(d+"/old", 2), []byte("blob X"), 0o444)); err != nil {
		t.Fatal(err)
	}
	bucket.downloads()
	runExpecting(t, 0, "reused 3 blobs (18 bytes), transferred 2 blobs (12 bytes)", "restore", bucket.url, d+"/new.fs", "-blob-dir", d+"/new", "-reuse-blobs", d+"/old")
	wantDownloads("blob 2", "blob 5")
	wantCopyOf(t, site, 5, d+"/new.fs", d+"/new")

	// One segment now has all blobs, so that opening one could prefetch the others.
	single := newUnsteadyBucket(t)
	runExpecting(t, 0, "", "copy", d+"/a.fs", single.url, "-blob-dir", d+"/a")
	bucket = single
	bucket.downloads()
	runExpecting(t, 0, `"reuse":{"reused_blobs":3,"reused_bytes":18,"transferred_blobs":2,"transferred_bytes":12}`,
		"copy", bucket.url, d+"/newer.fs", "-blob-dir", d+"/newer", "-reuse-blobs", d+"/old", "-json")
	wantDownloads("blob 2", "blob 5")
	runExpecting(t, 0, `"no_blobs":true`, "restore", bucket.url, d+"/bare.fs", "-blob-dir", d+"/bare", "-no-blobs", "-json")
	wantDownloads()
}

func TestManualRefreshesAStagingCopy(t *testing.T) {
	if ranInChild(t) {
		return
	}
	program, d := executable(t), t.TempDir()
	paths := strings.NewReplacer("/mnt/backup", d, "/etc/zeoraid", d, "/srv", d, "zeoraid ", program+" ")
	shell := func(script, want string) string {
		t.Helper()
		out, err := exec.CommandContext(t.Context(), "/bin/sh", "-ec", testutil.Script("export TZ=UTC\n"+paths.Replace(script))).CombinedOutput()
		if err != nil || !strings.Contains(string(out), want) {
			t.Fatalf("%s: %v, want %q:\n%s", script, err, want, out)
		}
		return string(out)
	}
	follow := func(step *manual.Step, want string) { step.Check(shell(step.Text, want)) }
	replace := manual.Find(t, "staging.md", "mv /srv/next").Text
	open := func(name string) *filestorage.Storage {
		s, err := filestorage.Open(t.Context(), filepath.Join(d, name, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(d, name, "blobs")})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { s.Close() })
		return s
	}
	site := siteWithDeletedFolder(t, d+"/a.fs", d+"/a")
	const backUp = "zeoraid copy /srv/a.fs -blob-dir /srv/a /mnt/backup/site -key-file /etc/zeoraid/backup.key"
	shell("zeoraid backup init /mnt/backup/site -key-file /etc/zeoraid/backup.key; "+backUp, "")
	follow(manual.Find(t, "staging.md", "mkdir -p /srv/staging"), "3 blobs")
	for i, want := range []string{"reused 3 blobs (20 bytes), transferred 1 blob (7 bytes)", "reused 4 blobs (27 bytes), transferred 1 blob (7 bytes)"} {
		staging := open("staging")
		commitRecords(t, staging, 51+2*i, "", "", map[storage.OID]string{2: blobClassRecord})
		commitRecords(t, site, 52+2*i, "", "", map[storage.OID]string{2: blobClassRecord})
		shell(backUp, "")
		follow(manual.Find(t, "staging.md", "-reuse-blobs"), want)
		staging.Close()
		shell(replace, "")
		shell("! { "+replace+"}", "") // pasted again, it leaves the new copy in place
		wantCopyOf(t, site, 59, d+"/staging/Data.fs", d+"/staging/blobs")
	}

	follow(manual.Find(t, "staging.md", "-no-blobs"), "its blobs were left out")
	dev := open("dev")
	if _, err := dev.OpenBlob(t.Context(), 6, minuteTID(50)); !errors.As(err, new(*storage.NotFoundError)) {
		t.Errorf("opening a blob that was left out: %v", err)
	}
	commitRecords(t, dev, 59, "", "", map[storage.OID]string{6: blobClassRecord})
}
