package filestorage_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

const (
	sideBlob = "an attachment"
	sideTID  = storage.TID(1000) // fixed, so that each fuzzing process has the same files
)

func openInMirror(t testing.TB, dir string) (*filestorage.Storage, error) {
	opts := filestorage.Options{BlobDir: filepath.Join(dir, "blobs")}
	return filestorage.Open(openargs.WithPeers(t.Context(), new(logPeers)), filepath.Join(dir, "Data.fs"), opts)
}

// lastingJournal leaves the journal of a byte copy, as a crash after its last commit does.
type lastingJournal struct{ filestorage.DirOps }

func (d lastingJournal) Remove(path string) error {
	if filepath.Ext(path) == ".filling" {
		return nil
	}
	return d.DirOps.Remove(path)
}

// withSideFiles returns the directory of an intact backend, and a side file of each kind for it, by suffix.
func withSideFiles(t testing.TB) (dir string, sides map[string][]byte) {
	ctx, dir, copyDir := t.Context(), t.TempDir(), t.TempDir()
	s, err := openInMirror(t, dir)
	testutil.Must(t, err)
	for i, data := range []string{"the root", region[:9000], "the wrong data", "the root again"} {
		tid := sideTID + storage.TID(i)
		storagetest.Transact(t, s, storage.Meta{TID: tid}, func(txn storage.Txn) error {
			if i == 0 {
				testutil.Must(t, storage.StoreBlob(ctx, txn, 9, 0, []byte(blobPickle), strings.NewReader(sideBlob)))
			}
			return txn.Restore(ctx, storage.Record{OID: storage.OID(i % 3), TID: tid, Data: []byte(data)})
		})
	}
	_, err = s.MendRecord(ctx, 2, sideTID+2, []byte("the wrong data"), []byte("the right data"))
	testutil.Must(t, err)

	target, err := openInMirror(t, copyDir)
	testutil.Must(t, err)
	target.SetDir(lastingJournal{filestorage.OSDir()})
	prefix, err := native.Of(target).Bytes.Prefix(ctx)
	testutil.Must(t, err)
	_, err = native.Of(target).Bytes.AppendBytes(ctx, func(yield func(native.Piece) bool) {
		for p, err := range native.Of(s).Bytes.ReadBytes(ctx, prefix, storage.MaxTID) {
			if testutil.Must(t, err); !yield(p) {
				return
			}
		}
	})
	testutil.Must(t, err, target.Close(), s.Close())

	sides = map[string][]byte{".mending": read(t, s.Name()+".damaged0"), ".filling": read(t, target.Name()+".filling")}
	for _, suffix := range []string{".index", ".sums", ".blobsums"} {
		sides[suffix] = read(t, s.Name()+suffix)
	}
	return dir, sides
}

// servedBy returns all that the backend in dir serves.
func servedBy(t testing.TB, dir string) (string, error) {
	s, err := openInMirror(t, dir)
	if err != nil {
		return "", err
	}
	log, err := dump(t.Context(), s)
	blob, blobErr := s.OpenBlob(t.Context(), 9, sideTID)
	var contents []byte
	if blobErr == nil {
		contents, blobErr = io.ReadAll(blob)
		blobErr = errors.Join(blobErr, blob.Close())
	}
	return fmt.Sprintf("%s%q", log, contents), errors.Join(err, blobErr, s.Close())
}

// FuzzOpenWithSideFile opens an intact log beside arbitrary bytes as its index, its sums or a journal. None of them
// may change the log, or what the backend serves.
func FuzzOpenWithSideFile(f *testing.F) {
	suffixes := []string{".index", ".sums", ".blobsums", ".mending", ".filling"}
	intact, sides := withSideFiles(f)
	log := read(f, filepath.Join(intact, "Data.fs"))
	want, err := servedBy(f, intact)
	if err != nil {
		f.Fatal(err)
	}
	for kind, suffix := range suffixes {
		f.Add(uint8(kind), []byte{})
		f.Add(uint8(kind), sides[suffix])
		for changed := range seeded.Changed(f, sized(100, 5), sides[suffix]) {
			f.Add(uint8(kind), changed)
		}
	}
	f.Fuzz(func(t *testing.T, kind uint8, content []byte) {
		dir := testutil.MemoryDir(t)
		path, suffix := filepath.Join(dir, "Data.fs"), suffixes[int(kind)%len(suffixes)]
		if suffix == ".index" && !bytes.Contains(content, []byte("N.sum:")) {
			// An index without a checksum gives no way to detect a damaged trailer.
			content = bytes.ReplaceAll(content, []byte("tids that step back"), []byte("an unknown trailer:"))
		}
		if err := errors.Join(os.CopyFS(dir, os.DirFS(intact)), os.WriteFile(path+suffix, content, 0o600)); err != nil {
			t.Fatal(err)
		}
		for _, start := range []string{"first", "second"} {
			if got, err := servedBy(t, dir); err != nil || got != want {
				t.Fatalf("with that Data.fs%s, the %s start serves\n%.2000s\nerror: %v", suffix, start, got, err)
			}
			if !bytes.Equal(read(t, path), log) {
				t.Fatalf("with that Data.fs%s, the %s start has changed the log", suffix, start)
			}
		}
	})
}
