package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// overwrittenSite creates d/Data.fs and d/blobs with objects as Plone stores them. At minute 42, an editor replaces a file and the
// text of a page. At minute 50, the new blob is changed in place, together with another one.
func overwrittenSite(t *testing.T, d string) {
	type oid = storage.OID
	s, err := filestorage.Open(t.Context(), d+"/Data.fs", filestorage.Options{BlobDir: d + "/blobs"})
	testutil.Must(t, err)
	commitRecords(t, s, 0, "admin", "create", map[oid]string{
		0: pageRecord("Application", oid(1)),
		1: pageRecord("Plone", oid(2)),
		2: pageRecord("report.pdf", oid(3), "about", oid(6)),
		3: pageRecord("file", oid(4)),
		4: pageRecord("_blob", oid(5)),
		5: blobClassRecord,
		6: pageRecord("text", container("d", "_raw_holder", oid(7))),
		7: pageRecord("value", "<p>We are open from nine to five.</p>"),
	})
	commitRecords(t, s, 42, "Plone editor", "edit", map[oid]string{
		3:  pageRecord("file", oid(8)),
		8:  pageRecord("_blob", oid(9)),
		9:  blobClassRecord,
		6:  pageRecord("text", container("d", "_raw_holder", oid(10))),
		10: pageRecord("value", "<p>Closed.</p>"),
	})
	_, err = storage.Update(t.Context(), s, storage.Meta{TID: minuteTID(50)}, func(txn storage.Txn) error {
		testutil.Must(t, storage.StoreBlob(t.Context(), txn, 11, 0, []byte(blobClassRecord), strings.NewReader("another")))
		return storage.StoreBlob(t.Context(), txn, 9, minuteTID(42), []byte(blobClassRecord), strings.NewReader("blob 50"))
	})
	testutil.Must(t, err, s.Close())
}

const reportBlob = "/Plone/report.pdf/file/_blob"

func TestShowWritesTheBlobOfEachTimeFromEachSource(t *testing.T) {
	t.Parallel()
	d := t.TempDir()
	overwrittenSite(t, d)
	file := []string{d + "/Data.fs", "-blob-dir", d + "/blobs"}
	backup := emptyArchive(t, d+"/archive", nil)
	server, _ := startServer(t, serveArgs(d+"/server")...)
	for _, dest := range []string{backup, server.zeo} {
		runExpecting(t, exitClean, "", append([]string{"copy", file[0], dest}, file[1:]...)...)
	}
	for _, source := range [][]string{file, {backup}, {server.zeo}} {
		for want, before := range map[string][]string{
			"blob 0":  {"-before", minuteTID(42).String()},
			"blob 42": {"-before", "2025-03-31T10:45Z"},
			"blob 50": nil,
		} {
			out := t.TempDir() + "/report.pdf"
			runExpecting(t, exitClean, `"bytes":`, append(append(append([]string{"show"}, source...), reportBlob, "-o", out), before...)...)
			if got, err := os.ReadFile(out); string(got) != want {
				t.Errorf("%s %s: the file has %q (%v), want %q", source, before, got, err, want)
			}
		}
	}
}

func TestShowLeavesNoFileUnlessItHasTheRightBlob(t *testing.T) {
	t.Parallel()
	d, outDir := t.TempDir(), t.TempDir()
	overwrittenSite(t, d)
	refuses := func(message string, args ...string) {
		t.Helper()
		runExpecting(t, exitUnknown, message, append([]string{"show", "-o", outDir + "/out"}, args...)...)
		if left, _ := os.ReadDir(outDir); len(left) > 0 {
			t.Fatalf("%q leaves %v", args, left)
		}
	}
	file, blobs := d+"/Data.fs", "-blob-dir="+d+"/blobs"
	refuses("add /file/_blob", file, blobs, "/Plone/report.pdf")
	refuses("not a blob", file, blobs, "/Plone/about/text/_raw_holder/value")
	refuses("was not found", file, blobs, "/Plone/other.pdf/file/_blob")
	refuses("check -blob-dir", file, reportBlob)
	refuses("-o requires", file, blobs)
	refuses("-o requires", file, blobs, reportBlob, "-history")
	refuses("name of a new file", file, blobs, reportBlob, "-o", "")
	refuses("never overwritten", d+"/no-source.fs", reportBlob, "-o", file)

	damaged := filepath.Join(d, "blobs", blobdir.File(blobdir.Bushy, 9, minuteTID(50)))
	testutil.Must(t, os.Remove(damaged), os.WriteFile(damaged, []byte("blob 5X"), 0o400))
	testutil.Must(t, os.Remove(filepath.Join(d, "blobs", blobdir.File(blobdir.Bushy, 5, minuteTID(0)))))
	backup := emptyArchive(t, d+"/archive", nil)
	runCommand(t, "copy", file, backup, blobs, "-allow-missing-blobs")
	for _, source := range []string{file, backup} {
		refuses("does not match its checksum", source, blobs, reportBlob)
		refuses("lacks the blob", source, blobs, reportBlob, "-before", minuteTID(42).String())
	}
}
