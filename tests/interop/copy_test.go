//go:build interop

package interop_test

import (
	"context"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
)

// makeCopySource writes a database with blobs, an undo and an extension.
const makeCopySource = `
import transaction, ZODB, ZODB.blob, persistent.mapping
db = ZODB.DB("Data.fs", blob_dir="blobs")
root = db.open().root()
root["news"] = persistent.mapping.PersistentMapping(logo=ZODB.blob.Blob(b"first"))
transaction.commit()
with root["news"]["logo"].open("w") as f:
    f.write(b"second")
transaction.get().setExtendedInfo("why", "test")
transaction.commit()
db.undo(db.undoLog(0, 1)[0]["id"])
transaction.commit()
root["empty"] = ZODB.blob.Blob(b"")
transaction.commit()
db.close()
`

// printCopyLog prints the transactions, records and blobs of a file, as ZODB reads them.
const printCopyLog = `
import sys, ZODB.FileStorage, ZODB.blob
s = ZODB.FileStorage.FileStorage(sys.argv[1], blob_dir=sys.argv[2], read_only=True)
assert s._used_index
for t in s.iterator():
    print(t.tid, t.status, t.user, t.description, t.extension)
    for r in sorted(t, key=lambda r: r.oid):
        print(r.oid, r.data, ZODB.blob.is_blob_record(r.data) and open(s.loadBlob(r.oid, r.tid), "rb").read())
`

// TestCopyAndRestoreWithPython passes a database that Python wrote through runzeo and an archive.
func TestCopyAndRestoreWithPython(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	dir, py, zeoraid := t.TempDir(), interpreter(t, "RAIDSTORAGE_PYTHON"), build(ctx, t)
	must(t, dir, py, "-c", makeCopySource)
	server := newRunzeo(t, filepath.Join(dir, "server"))
	server.start(ctx, t)
	if _, err := archive.Init(ctx, archive.Dir(filepath.Join(dir, "archive")), archive.Options{}); err != nil {
		t.Fatal(err)
	}
	for range 2 { // the second copy compares both sides in full
		must(t, dir, zeoraid, "copy", "Data.fs", server.address, "-blob-dir", "blobs")
		must(t, dir, zeoraid, "copy", server.address, "copied.fs", "-blob-dir", "copied")
	}
	must(t, dir, zeoraid, "copy", server.address, "archive")
	must(t, dir, zeoraid, "restore", "-blob-dir", "restored", "archive", "restored.fs")

	want := must(t, dir, py, "-c", printCopyLog, "Data.fs", "blobs")
	for _, name := range []string{"copied", "restored"} {
		if got := must(t, dir, py, "-c", printCopyLog, name+".fs", name); got != want || !strings.Contains(got, "b'second'") {
			t.Errorf("%s.fs holds\n%s\nwant\n%s", name, got, want)
		}
	}
	fstest(t, filepath.Join(dir, "restored.fs"))
	if out := must(t, dir, py, "-c", "from ZODB.scripts.fsrefs import main; main()", "restored.fs"); out != "" {
		t.Errorf("fsrefs: %s", out)
	}
}
