//go:build long || interop

package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// blob35 returns the file of the blob that object 2 got at minute 35.
func (d *twoDatabases) blob35(backend string) string {
	return filepath.Join(d.blobDir(backend), blobdir.File(blobdir.Bushy, 2, minuteTID(35)))
}

// nightlyCopy returns the flags that restore a copy of backend a without its sums, in which that blob has other contents.
func (d *twoDatabases) nightlyCopy(contents string) []string {
	from := d.snapshot("nightly")
	testutil.Must(d.t, os.Remove(d.file("nightly")+blobdir.SumsSuffix), os.WriteFile(d.blob35("nightly"), []byte(contents), 0o600))
	return from
}

// An interrupted cp has left a part of a blob. The restore must not give it sums, and put it on both disks.
func TestCutOrPaddedBlobOfASourceYieldsToTheCheckedOne(t *testing.T) {
	t.Parallel()
	for shape, contents := range map[string]string{"cut": "blo", "padded": "blob 35\x00", "cut and padded": "blo\x00\x00"} {
		t.Run(shape, func(t *testing.T) {
			t.Parallel()
			d := newMigratedSite(t)
			from := d.nightlyCopy(contents)
			d.rotBlob("a") // it is not the checked one
			d.restoreSite(exitClean, "is "+shape+"; restoring "+d.blob35("b"), from...)
			d.wantIntact("a")
		})
	}
}

// The source's blob looks cut beside these files, whose damage shows only at their end.
func TestBlobOfASourceYieldsToNoDamagedFile(t *testing.T) {
	t.Parallel()
	d := newMigratedSite(t)
	from := d.nightlyCopy("blob 35")
	for _, file := range []string{d.blob35("a"), d.blob35("b")} {
		testutil.Must(t, os.Chmod(file, 0o600), os.WriteFile(file, []byte("blob 35"+strings.Repeat("x", 1<<20)), 0o600))
	}
	if out := d.restoreSite(exitClean, "prepared", from...); strings.Contains(out, "instead") {
		t.Errorf("a damaged file was preferred:\n%s", out)
	}
}

func TestFlippedBlobOfASourceIsRefusedUntilItIsReplaced(t *testing.T) {
	t.Parallel()
	d := newMigratedSite(t)
	from := d.nightlyCopy("blob 34")
	out := d.restoreSite(exitUnknown, "has no checksum, and differs", from...)
	if _, err := os.Stat(d.dir + "/state/decision.json"); err == nil {
		t.Error("the refused restore has left a decision")
	}
	files := regexp.MustCompile(`copy (\S+) over (\S+),`).FindStringSubmatch(out)
	if files == nil {
		t.Fatalf("the hint names no files:\n%s", out)
	}
	checked, err := os.ReadFile(files[1])
	testutil.Must(t, err, os.WriteFile(files[2], checked, 0o600))
	d.restoreSite(exitClean, "prepared", from...)
	d.wantIntact("a")
}

// The nightly copy has taken the place of a backend's files. The server would make the other backend equal to it.
func TestDecayedBlobOfANamedBackendIsRefused(t *testing.T) {
	t.Parallel()
	for shape, contents := range map[string]string{"flipped": "blob 34", "cut and padded": "blo\x00\x00"} {
		t.Run(shape, func(t *testing.T) {
			t.Parallel()
			d := newMigratedSite(t)
			file := d.blob35("a")
			testutil.Must(t, os.Remove(d.file("a")+blobdir.SumsSuffix), os.Chmod(file, 0o600), os.WriteFile(file, []byte(contents), 0o600))
			d.restoreSite(exitUnknown, "copy "+d.blob35("b")+" over "+file, "-from", "main/a", "-yes")
			d.restoreSite(exitClean, "prepared", "-from", "main/a", "-yes", "-converted-blobs")
		})
	}
}

func TestConvertedBlobsAreRestoredAsTheyAre(t *testing.T) {
	t.Parallel()
	t.Run("equal length", func(t *testing.T) {
		t.Parallel()
		d := newMigratedSite(t)
		const advice = "converted on purpose, run: zeoraid "
		_, command, _ := strings.Cut(d.restoreSite(exitUnknown, advice, d.nightlyCopy("BLOB 35")...), advice)
		runExpecting(t, exitClean, "prepared", strings.Fields(command)...)
		d.applyRestore()
		d.wantBlob("BLOB 35", 35)
	})
	t.Run("another length", func(t *testing.T) {
		t.Parallel()
		d := newMigratedSite(t)
		d.restoreSite(exitClean, "prepared", d.nightlyCopy("converted")...)
		d.applyRestore()
		d.wantBlob("converted", 35)
	})
	t.Run("completed", func(t *testing.T) {
		t.Parallel()
		d := newMigratedSite(t)
		d.restoreSite(exitClean, "prepared", d.nightlyCopy("blob 35, complete")...)
		d.applyRestore()
		d.wantBlob("blob 35, complete", 35)
	})
	t.Run("taken back from a copy with sums", func(t *testing.T) {
		t.Parallel()
		d := newMigratedSite(t)
		original := d.snapshot("original")
		d.restoreSite(exitClean, "prepared", append(d.nightlyCopy("BLOB 35"), "-converted-blobs")...)
		d.applyRestore()
		d.restoreSite(exitClean, "prepared", original...)
		d.wantIntact("a")
	})
	t.Run("declared after the checked one was staged", func(t *testing.T) {
		t.Parallel()
		d := newMigratedSite(t)
		from := d.nightlyCopy("blob 35\x00")
		d.restoreSite(exitClean, "is padded", from...)
		d.restoreSite(exitClean, "prepared", append(from, "-converted-blobs")...)
		d.applyRestore()
		d.wantBlob("blob 35\x00", 35)
	})
}
