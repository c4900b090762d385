//go:build long

package main

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storage"
)

// backdate sets the age of the objects that match pattern.
func backdate(t *testing.T, pattern string, age time.Duration) {
	t.Helper()
	files, _ := filepath.Glob(pattern)
	for _, file := range files {
		if err := os.Chtimes(file, time.Time{}, time.Now().Add(-age)); err != nil {
			t.Fatal(err)
		}
	}
}

func TestBackupExpireMergesAndDeletes(t *testing.T) {
	t.Parallel()
	d := t.TempDir()
	site, backup := siteWithDeletedFolder(t, d+"/a.fs", d+"/a"), emptyArchive(t, d+"/archive", nil)
	commitAndCopy := func(minute int) {
		commitRecords(t, site, minute, "", "", map[storage.OID]string{6: blobClassRecord})
		runExpecting(t, 0, "", "copy", d+"/a.fs", "-blob-dir", d+"/a", backup)
	}
	restore := func(name string, minute int) []string {
		return []string{"restore", backup, d + "/" + name + ".fs", "-blob-dir", d + "/" + name, "-at", minuteTID(minute).String()}
	}
	expire := []string{"backup", "expire", backup, "-retention", "1d", "-yes"}

	commitAndCopy(51)
	ar, err := archive.NewArchiver(archive.Dir(backup), archive.Config{NoExpire: true})
	for minute := 52; minute <= 54 && err == nil; minute++ { // one run, as with -follow
		commitRecords(t, site, minute, "", "", map[storage.OID]string{6: blobClassRecord})
		err = ar.Sync(t.Context(), archive.Source{Storage: site})
	}
	if err != nil {
		t.Fatal(err)
	}
	runExpecting(t, 0, "merged 3 segments", expire...)
	backdate(t, backup+"/log/*/*", 2*time.Hour)
	runExpecting(t, 0, "removed 3 ", expire...)
	if left, _ := filepath.Glob(backup + "/log/*/*"); len(left) != 1 {
		t.Errorf("the segments are %q, want one", left)
	}

	// A pack overtakes the archive, whose first timeline then expires.
	backdate(t, backup+"/*/*/*", 72*time.Hour)
	backdate(t, backup+"/runs/*", 72*time.Hour)
	old, _ := filepath.Glob(backup + "/base/*")
	commitRecords(t, site, 55, "", "", map[storage.OID]string{6: blobClassRecord})
	if err := site.Pack(t.Context(), storage.PackOptions{Through: minuteTID(55), GC: true}); err != nil {
		t.Fatal(err)
	}
	commitAndCopy(56)
	runExpecting(t, 0, "verified", "backup", "verify", backup)
	runExpecting(t, 0, "deleted 0 objects", expire...)
	backdate(t, backup+"/base/*/manifest.json", 48*time.Hour)
	backdate(t, old[0]+"/*", 72*time.Hour)
	runExpecting(t, 0, "would delete", append(expire, "-dry-run")...)
	runExpecting(t, 0, minuteTID(53).String(), restore("before", 53)...)
	runExpecting(t, 0, "deleted", expire...)
	runExpecting(t, 3, "outside the archive", restore("expired", 53)...)
	runExpecting(t, 0, "", restore("kept", 56)...)
	wantCopyOf(t, site, 56, d+"/kept.fs", d+"/kept")
}
