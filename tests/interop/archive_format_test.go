//go:build interop

package interop_test

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// archivedEdits changes a database in Python: blobs, an undo, and with "pack" a pack first.
const archivedEdits = `
import sys, transaction, ZODB, ZODB.blob, ZODB.FileStorage
db = ZODB.DB(ZODB.FileStorage.FileStorage("live.fs", blob_dir="live.fs.blobs"))
if sys.argv[1] == "pack":
    db.pack()
root = db.open().root()
for i in range(3):
    root[i] = ZODB.blob.Blob(b"%d %s" % (i, sys.argv[1].encode()))
    transaction.get().note("caf\u00e9")
    transaction.get().setExtendedInfo("step", i)
    transaction.commit()
with root[2].open("w") as f:
    f.write(b"a mistake")
transaction.commit()
db.undo(db.undoLog(0, 1)[0]["id"])
transaction.commit()
db.close()
`

// TestArchiveFormat restores an archive of three runs with package archive and with the script in
// docs/develop/archive-format.md, and checks both files with ZODB's tools.
func TestArchiveFormat(t *testing.T) {
	t.Parallel()
	ctx, dir, python := t.Context(), t.TempDir(), interpreter(t, "RAIDSTORAGE_PYTHON")
	ok := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	with := func(name string, use func(storage.Storage)) {
		path := filepath.Join(dir, name)
		s, err := filestorage.Open(ctx, path, filestorage.Options{BlobDir: path + ".blobs"})
		ok(err)
		defer func() { ok(s.Close()) }()
		use(s)
	}
	store := archive.Dir(filepath.Join(dir, "archive"))
	a, err := archive.Init(ctx, store, archive.Options{})
	ok(err)
	var want []storagetest.LogTransaction
	for _, step := range []string{"first", "second", "pack"} {
		must(t, dir, python, "-c", archivedEdits, step)
		with("live.fs", func(live storage.Storage) {
			ar, err := archive.NewArchiver(store, archive.Config{})
			ok(err)
			ok(ar.Sync(ctx, archive.Source{Storage: live}))
			var from storage.TID
			if len(want) > 0 {
				from = want[len(want)-1].TID + 1
			}
			added, err := storagetest.LogRange(ctx, live, from, storage.MaxTID)
			ok(err)
			want = append(want, added...)
		})
	}

	p, err := a.Resolve(ctx, archive.Target{})
	ok(err)
	with("go.fs", func(s storage.Storage) {
		w, last := logcopy.NewWriter(s, false), storage.TID(0)
		for txn, err := range p.Iterate(ctx, 0, storage.MaxTID) {
			ok(err)
			_, err = w.Append(ctx, txn, last)
			ok(err)
			last = txn.TID
		}
	})
	script, err := filepath.Abs("../../docs/develop/restore.py")
	ok(err)
	step := manual.Find(t, "develop/archive-format.md", "python restore.py")
	args := strings.Fields(strings.NewReplacer("/mnt/backup/site", "archive", "restored.fs", "script.fs", "restored-blobs", "script.fs.blobs").Replace(step.Text))
	step.Check(must(t, dir, python, append([]string{script}, args[2:]...)...))

	// The script stores the data of an undo again, instead of a back pointer.
	for name, ignore := range map[string][]string{"go.fs": nil, "script.fs": {"DataTID"}} {
		fstest(t, filepath.Join(dir, name))
		if out := must(t, dir, python, "-m", "ZODB.scripts.fsrefs", name); out != "" {
			t.Errorf("fsrefs %s: %s", name, out)
		}
		with(name, func(s storage.Storage) {
			got, err := storagetest.Log(ctx, s)
			ok(err)
			if diff := cmp.Diff(got, want, cmpopts.IgnoreFields(storagetest.LogRecord{}, ignore...)); diff != "" {
				t.Errorf("%s differs (-got +want):\n%s", name, diff)
			}
		})
	}
}
