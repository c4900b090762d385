//go:build long

package main

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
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
