package main

import (
	"errors"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
)

func TestBackupAdoptHandsTheArchiveToTheNextMirror(t *testing.T) {
	t.Parallel()
	d := t.TempDir()
	site, backup := siteWithDeletedFolder(t, d+"/a.fs", d+"/a"), emptyArchive(t, d+"/archive", nil)
	wantSync := func(id string, want error) {
		t.Helper()
		ar, err := archive.NewArchiver(archive.Dir(backup), archive.Config{})
		if err == nil {
			err = ar.Sync(t.Context(), archive.Source{Storage: site, ID: id})
		}
		if !errors.Is(err, want) {
			t.Fatalf("mirror %s: error = %v, want %v", id, err, want)
		}
	}
	wantSync("lost", nil)
	wantSync("rebuilt", archive.ErrForeign)
	runExpecting(t, 0, "now belongs", "backup", "adopt", backup, "-yes")
	wantSync("rebuilt", nil)
	wantSync("lost", archive.ErrForeign)
	runExpecting(t, 0, "", "restore", backup, d+"/b.fs", "-blob-dir", d+"/b", "-at", minuteTID(35).String())
	wantCopyOf(t, site, 35, d+"/b.fs", d+"/b")
}
