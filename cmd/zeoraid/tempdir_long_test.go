//go:build long

package main

import (
	"io"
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

// runWithEnvironment runs a command that must succeed, in a process with additional variables.
func runWithEnvironment(t *testing.T, variables []string, args ...string) {
	t.Helper()
	cmd, out, log := start(t, "/usr/bin/env", append(append(variables, executable(t)), args...)...)
	text, _ := io.ReadAll(out)
	if err := cmd.Wait(); err != nil {
		t.Fatalf("%q: %v\n%s%s", args, err, text, log)
	}
}
