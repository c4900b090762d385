package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestFirstUsableCandidateIsTheTemporaryDirectory(t *testing.T) {
	d := t.TempDir()
	t.Setenv(tempDirsVariable, strings.Join([]string{d + "/none", d, os.TempDir()}, ":"))
	for explicit, want := range map[string]string{"": d, d + "/explicit": d + "/explicit"} {
		t.Setenv("TMPDIR", explicit)
		if setTempDir(); os.TempDir() != want {
			t.Errorf("with TMPDIR=%s: got %s, want %s", explicit, os.TempDir(), want)
		}
	}
}

func TestScratchDirectoryOfAKilledCommandIsRemoved(t *testing.T) {
	t.Parallel()
	d := t.TempDir()
	running, remove, err := makeScratchDir(d)
	if err != nil {
		t.Fatal(err)
	}
	defer remove()
	killed := filepath.Join(d, "zeoraid-scratch-killed")
	if err := os.CopyFS(killed, os.DirFS(running)); err != nil {
		t.Fatal(err)
	}
	siteWithDeletedFolder(t, d+"/a.fs", d+"/a")
	backup := emptyArchive(t, d+"/archive", nil)
	runExpecting(t, exitClean, "3 blobs", "copy", d+"/a.fs", backup, "-blob-dir", d+"/a")
	runExpecting(t, exitClean, "", "export", backup, "-oid", "1", "-before", minuteTID(42).String(), "-o", d+"/folder.zexp", "-scratch-dir", d)
	if left, _ := filepath.Glob(filepath.Join(d, scratchPattern)); len(left) != 1 || left[0] != running {
		t.Errorf("got the scratch directories %q, want only that of the running command", left)
	}
}
