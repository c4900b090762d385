//go:build long && linux

package main

import (
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// Otherwise a restore from the archive brings back what an operator has redacted.
func TestRepeatedCopyFromAServerOrAFileTakesReplacedBlobs(t *testing.T) {
	e := newExampleServer(t)
	fromServer, fromFile := emptyArchive(t, e.root+"/from-server", nil), emptyArchive(t, e.root+"/from-file", nil)
	copyBoth := func(text string) string {
		t.Helper()
		return runExpecting(t, exitClean, text, "copy", e.zeo, fromServer) +
			runExpecting(t, exitClean, text, "copy", e.disk(1)+"/Data.fs", fromFile, "-blob-dir", e.disk(1)+"/blobs")
	}
	wantLogo := func(want string) {
		t.Helper()
		for _, dest := range []string{fromServer, fromFile} {
			if got := restoredLogo(t, dest); got != want {
				t.Errorf("%s restores the blob %q, want %q", dest, got, want)
			}
		}
	}
	copyBoth("")

	e.replaceLogo("[redacted]")
	commitOne(t, e.zeo, 0x7000)
	out := copyBoth(" 1 transaction and 1 blob ")
	wantLogo("[redacted]")
	if strings.Count(out, "earlier bases keep the old contents") != 2 {
		t.Errorf("the copies do not both warn about their earlier bases: %s", out)
	}

	e.replaceLogo("[withheld on request]") // without a new transaction
	copyBoth("")
	wantLogo("[withheld on request]")

	wantNone(t, copyBoth("up to date"), "warning")
	for _, dest := range []string{fromServer, fromFile} {
		if n := countBases(t, dest); n != 3 {
			t.Errorf("%s has %d bases, want the first and one for each replacement", dest, n)
		}
		runExpecting(t, exitClean, "", "backup", "verify", "-full", dest)
	}
}

// The archive may have the last intact copy.
func TestRepeatedCopyKeepsAnArchivedBlobThatHasDecayedInTheSource(t *testing.T) {
	e := newExampleServer(t)
	e.stop()
	path, logo := e.disk(1)+"/Data.fs", e.logoFile(1, 0)
	intact, dest := readText(t, logo), emptyArchive(t, e.root+"/offsite", nil)
	args := []string{"copy", path, dest, "-blob-dir", e.disk(1) + "/blobs"}
	runExpecting(t, exitClean, "", args...)
	decay := func(contents string) {
		testutil.Must(t, os.Remove(logo))
		writeText(t, logo, contents)
	}

	decay("damage that the sums of the source reveal")
	runExpecting(t, exitClean, "was not compared", args...)
	e.start()
	e.stop()
	testutil.Must(t, os.Remove(path+".blobsums")) // as on a server of Python
	for _, contents := range []string{"#" + intact[1:], intact[:2], intact + "\x00\x00"} {
		decay(contents)
		e.bypass(1, contents)
		runExpecting(t, exitFindings, "may have decayed", args...)
	}
	testutil.Must(t, os.Remove(logo))
	runExpecting(t, exitClean, "up to date", args...)
	if got := restoredLogo(t, dest); got != intact {
		t.Errorf("the archive restores the blob %q, want %q", got, intact)
	}

	hinted := intact[:2] + "\n" // the remedy for a cut on purpose
	writeText(t, logo, hinted)
	e.bypass(1, hinted)
	runExpecting(t, exitClean, "new base", args...)
	if got := restoredLogo(t, dest); got != hinted {
		t.Errorf("the archive restores the blob %q, want %q", got, hinted)
	}
}

func TestRepeatedCopyIgnoresADamagedBlobOfAServer(t *testing.T) {
	e := newExampleServer(t)
	intact, dest := readText(t, e.logoFile(1, 0)), emptyArchive(t, e.root+"/offsite", nil)
	runExpecting(t, exitClean, "", "copy", e.zeo, dest)
	for _, disk := range []int{1, 2} {
		testutil.Must(t, os.Remove(e.logoFile(disk, 0)))
		writeText(t, e.logoFile(disk, 0), "#"+intact[1:])
	}
	runExpecting(t, exitClean, "was not compared", "copy", e.zeo, dest)
	if got := restoredLogo(t, dest); got != intact {
		t.Errorf("the archive restores the blob %q, want %q", got, intact)
	}
}

func TestRepeatedCopyToAFileFailsAtAReplacedBlob(t *testing.T) {
	e := newExampleServer(t)
	dest := []string{e.root + "/copy.fs", "-blob-dir", e.root + "/copy-blobs"}
	runExpecting(t, exitClean, "", append([]string{"copy", e.zeo}, dest...)...)
	e.replaceLogo("[redacted]")
	runExpecting(t, exitFindings, "the copy differs from the source", append([]string{"copy", e.zeo}, dest...)...)
}
