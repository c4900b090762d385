package mirrortests

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// Backends on the same file system must not share the file of a blob that is passed by path,
// because damage to that file would affect both replicas.
func TestBackendsDoNotShareBlobFiles(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	m := d.fill()
	path := filepath.Join(t.TempDir(), "uploaded")
	const content = "the blob that was uploaded"
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	tid := d.commitTaken(m, storage.NewBlob{OID: 70, Bytes: io.NewSectionReader(strings.NewReader(content), 0, int64(len(content))), Path: path})
	var files []os.FileInfo
	for _, name := range []string{"b1", "b2"} {
		file, err := d.storage(name).BlobPath(t.Context(), 70, tid)
		if err != nil {
			t.Fatal(err)
		}
		info, err := os.Stat(file)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, info)
	}
	if os.SameFile(files[0], files[1]) {
		t.Error("both members have the same file")
	}
	if files[0].Mode() != files[1].Mode() {
		t.Errorf("the modes are %v and %v", files[0].Mode(), files[1].Mode())
	}
}

// commitTaken stages a blob with TakeBlobs, and commits it.
func (d *disks) commitTaken(m *raidstorage.Mirror, b storage.NewBlob) raidstorage.TID {
	d.t.Helper()
	taken, err := m.TakeBlobs(d.t.Context(), []storage.NewBlob{b})
	if err != nil {
		d.t.Fatal(err)
	}
	defer taken[0].Release()
	blob, err := taken[0].Open(d.t.Context())
	if err != nil {
		d.t.Fatal(err)
	}
	txn, err := m.Begin(d.t.Context(), raidstorage.Meta{})
	if err == nil {
		err = raidstorage.StoreBlob(d.t.Context(), txn, b.OID, 0, []byte(blobRecord), blob)
	}
	if err == nil {
		_, err = txn.Vote(d.t.Context())
	}
	if err != nil {
		d.t.Fatal(err)
	}
	tid, err := txn.Finish(d.t.Context())
	if err != nil {
		d.t.Fatal(err)
	}
	return tid
}

func TestABlobThatIsCutShortIsNotCommitted(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	m := d.fill()
	taken, err := m.TakeBlobs(t.Context(), []storage.NewBlob{{OID: 70, Bytes: io.NewSectionReader(strings.NewReader("cut"), 0, 7)}})
	if err != nil {
		t.Fatal(err)
	}
	defer taken[0].Release()
	blob, err := taken[0].Open(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	txn, err := m.Begin(t.Context(), raidstorage.Meta{})
	if err != nil {
		t.Fatal(err)
	}
	if err = raidstorage.StoreBlob(t.Context(), txn, 70, 0, []byte(blobRecord), blob); err == nil {
		_, err = txn.Vote(t.Context())
	}
	if err == nil {
		t.Error("the vote takes it")
	}
	if err := txn.Abort(t.Context()); err != nil {
		t.Error(err)
	}
}
