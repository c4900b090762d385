package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
)

func TestRestoreAtEveryTransaction(t *testing.T) {
	t.Parallel()
	d := t.TempDir()
	key, _, err := archive.GenerateKey()
	if err := errors.Join(err, os.WriteFile(d+"/key", key, 0o600)); err != nil {
		t.Fatal(err)
	}
	site, backup := siteWithDeletedFolder(t, d+"/a.fs", d+"/a"), emptyArchive(t, d+"/archive", key)
	runExpecting(t, 0, "4 transactions and 3 blobs", "copy", d+"/a.fs", backup, "-blob-dir", d+"/a", "-key-file", d+"/key")
	restore := func(name string, flags ...string) []string {
		return append([]string{"restore", backup, d + "/" + name + ".fs", "-blob-dir", d + "/" + name, "-key-file", d + "/key"}, flags...)
	}
	for _, minute := range []int{0, 35, 42, 50} {
		name := fmt.Sprint(minute)
		runExpecting(t, 0, minuteTID(minute).String(), restore(name, "-at", fmt.Sprintf("2025-03-31T10:%02d:30Z", minute))...)
		wantCopyOf(t, site, minute, d+"/"+name+".fs", d+"/"+name)
	}

	wantRefusal(t, d, "already exists", restore("35")...)
	wantRefusal(t, d, "is not empty", restore("new", "-blob-dir", d+"/a")...)
	wantRefusal(t, d, "hint: specify one with -blob-dir", "restore", backup, d+"/new.fs", "-key-file", d+"/key")
	wantRefusal(t, d, "key", "restore", backup, d+"/new.fs", "-blob-dir", d+"/new")
	otherKey, _, err := archive.GenerateKey()
	if err := errors.Join(err, os.WriteFile(d+"/other-key", otherKey, 0o600)); err != nil {
		t.Fatal(err)
	}
	wantRefusal(t, d, "wrong key", restore("new", "-key-file", d+"/other-key")...)
	newer := emptyArchive(t, d+"/newer", nil)
	if err := os.WriteFile(newer+"/archive.json", []byte(`{"version": 2}`), 0o600); err != nil {
		t.Fatal(err)
	}
	wantRefusal(t, d, "version 2", "restore", newer, d+"/new.fs")
	wantRefusal(t, d, "outside the archive", restore("new", "-at", "2024-01-01")...)
	wantRefusal(t, d, "in the future", restore("new", "-at", "2399-01-01")...)
	wantRefusal(t, d, "expected an archive", "restore", d+"/a.fs", d+"/new.fs")
	stored, _ := filepath.Glob(backup + "/blobs/*/*")
	if err := os.Remove(stored[0]); err != nil {
		t.Fatal(err)
	}
	wantRefusal(t, d, "-allow-missing-blobs", restore("new")...)
	runExpecting(t, 1, `"missing_blobs":1`, restore("new", "-allow-missing-blobs", "-json")...)
}

func TestBackupStatusReportsRestorableOnlyIfItIs(t *testing.T) {
	t.Parallel()
	d := t.TempDir()
	siteWithDeletedFolder(t, d+"/a.fs", d+"/a")
	backup := emptyArchive(t, d+"/archive", nil)
	runExpecting(t, 0, "3 blobs", "copy", d+"/a.fs", backup, "-blob-dir", d+"/a")
	for _, pattern := range []string{"/blobs/*/*", "/base/*/*.tar.zst"} {
		files, _ := filepath.Glob(backup + pattern)
		intact, err := os.ReadFile(files[0])
		if err := errors.Join(err, os.Remove(files[0])); err != nil {
			t.Fatal(err)
		}
		runExpecting(t, exitFindings, "missing", "backup", "status", backup)
		write := func(data []byte) {
			if err := os.WriteFile(files[0], data, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		write(append(slices.Clone(intact[:len(intact)-1]), ^intact[len(intact)-1]))
		runExpecting(t, exitFindings, filepath.Base(files[0]), "backup", "verify", backup)
		runExpecting(t, exitFindings, "failed its verification", "backup", "status", backup)
		write(intact)
		runExpecting(t, exitClean, "verified", "backup", "verify", backup)
		runExpecting(t, exitClean, ": restorable", "backup", "status", backup)
	}
}

func TestRestoreRefusesAnAmbiguousTime(t *testing.T) {
	t.Parallel()
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}
	d := t.TempDir()
	var out strings.Builder
	e := env{stdout: &out, stderr: &out, now: func() time.Time { return time.Date(2025, 11, 1, 0, 0, 0, 0, berlin) }}
	status := e.execute(t.Context(), []string{"restore", "-at", "2025-10-26 02:30", emptyArchive(t, t.TempDir(), nil), d + "/new.fs"})
	written, _ := os.ReadDir(d)
	if status != exitUnknown || len(written) > 0 || !strings.Contains(out.String(), "use 2025-10-26T02:30:00+02:00 or 2025-10-26T02:30:00+01:00") {
		t.Errorf("status %d, files %v:\n%s", status, written, &out)
	}
}
