//go:build long

package main

import (
	"os"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
)

// A copy of a site has kept a blob-dir of the running original (rule K10).
func TestRestoreIsRefusedWhileAnotherServerHasItsBlobDirectory(t *testing.T) {
	t.Parallel()
	for _, backend := range []string{"a", "b"} {
		d := newBlobSite(t)
		path := t.TempDir() + "/Data.fs"
		writeText(t, path, readText(t, d.file(backend)))
		original, err := filestorage.Open(t.Context(), path, filestorage.Options{BlobDir: d.dir + "/" + backend + "/blobs"})
		must(t, err)
		at := []string{"-at", minuteTID(35).String()}
		const refusal = "another storage has the blob directory"
		d.restoreSite(exitUnknown, refusal, at...)
		_, stop := serveMachine(t, d.dir)
		d.restoreSite(exitUnknown, refusal, append(at, "-yes")...)
		if _, err := os.Stat(d.dir + "/state/decision.json"); err == nil {
			t.Error("the refused restore has left a decision")
		}
		must(t, original.Close())
		d.restoreSite(exitClean, "restores  backend", at...) // its own server is no obstacle
		stop()
	}
}
