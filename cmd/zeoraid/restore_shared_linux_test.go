//go:build long

package main

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// A copy of a site has kept a blob-dir of the running original (rule K10).
func TestRestoreIsRefusedWhileAnotherServerHasItsBlobDirectory(t *testing.T) {
	t.Parallel()
	for _, backend := range []string{"a", "b"} {
		d := newBlobSite(t)
		path := t.TempDir() + "/Data.fs"
		writeText(t, path, readText(t, d.file(backend)))
		original, err := filestorage.Open(t.Context(), path, filestorage.Options{BlobDir: d.dir + "/" + backend + "/blobs"})
		testutil.Must(t, err)
		at := []string{"-at", minuteTID(35).String()}
		const refusal = "another storage has the blob directory"
		d.restoreSite(exitUnknown, refusal, at...)
		_, stop := serveMachine(t, d.dir)
		d.restoreSite(exitUnknown, refusal, append(at, "-yes")...)
		if _, err := os.Stat(d.dir + "/state/decision.json"); err == nil {
			t.Error("the refused restore has left a decision")
		}
		testutil.Must(t, original.Close())
		d.restoreSite(exitClean, "restores  backend", at...) // its own server is no obstacle
		stop()
	}
}

func TestHintSeparatesACopyMadeWithHardLinks(t *testing.T) {
	t.Parallel()
	d, staging := newBlobSite(t), t.TempDir()
	writeText(t, staging+"/Data.fs", readText(t, d.file("a")))
	testutil.Must(t, exec.Command("cp", "-al", d.dir+"/a/blobs", staging).Run())
	openCopy := func() *filestorage.Storage {
		s, err := filestorage.Open(t.Context(), staging+"/Data.fs", filestorage.Options{BlobDir: staging + "/blobs"})
		testutil.Must(t, err)
		return s
	}
	copied := openCopy()
	id := copied.BlobPlace().ID
	at := []string{"-at", minuteTID(35).String()}
	_, hint, _ := strings.Cut(d.restoreSite(exitUnknown, "hard link", at...), "run in the copy's blob-dir: ")
	command, _, _ := strings.Cut(hint, "\n")
	separate := exec.Command("sh", "-c", command)
	separate.Dir = staging + "/blobs"
	testutil.Must(t, copied.Close(), separate.Run())

	copied = openCopy()
	defer copied.Close()
	d.restoreSite(exitClean, "restores  backend", at...)
	if copied.BlobPlace().ID != id {
		t.Error("the copy has lost its id")
	}
}
