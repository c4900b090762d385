package main

import (
	"os"
	"slices"
	"testing"
)

func TestOmittingOrReusingBlobsNeedsANewFileBesideTheOldCopy(t *testing.T) {
	t.Parallel()
	d := t.TempDir()
	siteWithDeletedFolder(t, d+"/a.fs", d+"/a")
	source, backup := []string{"copy", d + "/a.fs", "-blob-dir", d + "/a"}, emptyArchive(t, d+"/backup", nil)
	runExpecting(t, 0, "", append(source, d+"/old.fs", "-dest-blob-dir", d+"/old")...)
	if err := os.Symlink(d+"/old/tmp", d+"/link"); err != nil {
		t.Fatal(err)
	}
	refused := func(text string, args ...string) {
		t.Helper()
		wantRefusal(t, d, text, slices.Concat(source, args)...)
	}
	for _, flag := range []string{"-no-blobs", "-reuse-blobs=" + d + "/old"} {
		refused("needs a new file", flag, backup)
		refused("needs a new file", flag, "zeo://"+d+"/zeo.sock")
		refused("needs a new file", flag, d+"/old.fs", "-dest-blob-dir", d+"/old")
		refused("-follow exclude", flag, d+"/b.fs", "-dest-blob-dir", d+"/b", "-follow")
		refused("-dest-blob-dir", flag, d+"/b.fs")
	}
	refused("exclude each other", d+"/b.fs", "-dest-blob-dir", d+"/b", "-no-blobs", "-reuse-blobs", d+"/old")
	refused("is not empty", d+"/b.fs", "-dest-blob-dir", d+"/old", "-no-blobs")
	refused("read the blobs to reuse", d+"/b.fs", "-dest-blob-dir", d+"/b", "-reuse-blobs", d+"/typo")
	refused("overlaps", d+"/old/b.fs", "-dest-blob-dir", d+"/b", "-reuse-blobs", d+"/old")
	for _, dir := range []string{d + "/old", d + "/old/x/y", d + "/link/x", d} {
		refused("overlaps", d+"/b.fs", "-dest-blob-dir", dir, "-reuse-blobs", d+"/old")
	}
}
