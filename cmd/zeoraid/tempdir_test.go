package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The download of a blob from a server takes the same path as a large transaction of an archive.
func TestCopyToAFileNeedsNoTemporaryDirectory(t *testing.T) {
	d := t.TempDir()
	site := siteWithDeletedFolder(t, d+"/a.fs", d+"/a")
	s, _ := startServer(t, serveArgs(d+"/server")...)
	runExpecting(t, exitClean, "3 blobs", "copy", "-blob-dir", d+"/a", d+"/a.fs", s.zeo)
	runWithEnvironment(t, []string{"TMPDIR=" + d + "/none"}, "copy", s.zeo, d+"/b.fs", "-blob-dir", d+"/b")
	wantCopyOf(t, site, 999, d+"/b.fs", d+"/b")
}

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

// runWithEnvironment runs a command that must succeed, in a process with additional variables.
func runWithEnvironment(t *testing.T, variables []string, args ...string) {
	t.Helper()
	cmd, out, log := start(t, "/usr/bin/env", append(append(variables, executable(t)), args...)...)
	text, _ := io.ReadAll(out)
	if err := cmd.Wait(); err != nil {
		t.Fatalf("%q: %v\n%s%s", args, err, text, log)
	}
}
