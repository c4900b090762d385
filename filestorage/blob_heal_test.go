package filestorage_test

import (
	"bytes"
	"context"
	"io"
	"iter"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/storage"
)

// blobPeer is the only other copy of a storage.
type blobPeer struct{ *filestorage.Storage }

func (p blobPeer) Report(heal.Fault) {}

func (p blobPeer) Sources(context.Context) iter.Seq2[heal.Source, error] {
	return func(yield func(heal.Source, error) bool) { yield(p.Storage, nil) }
}

func TestEveryReaderRepairsAnAdoptedBlob(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	peer, dir := tempBlobs(t, filestorage.Options{})
	tid, next := putBlob(t, peer, 1, "good"), putBlob(t, peer, 1, "next")
	path := filepath.Join(t.TempDir(), "Data.fs")
	if err := os.CopyFS(filepath.Dir(path), os.DirFS(filepath.Dir(dir))); err != nil {
		t.Fatal(err)
	}
	remove(t, path+".blobsums")
	opening := openargs.With(openargs.WithPeers(ctx, blobPeer{peer}), func(a *openargs.Args) { a.ReadTimeout = func() time.Duration { return time.Minute } })
	s, err := filestorage.Open(opening, path, filestorage.Options{BlobDir: path + ".blobs"})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	adopt := func(oid storage.OID, want int64) {
		t.Helper()
		if n, err := filestorage.AdoptBlob(ctx, s, oid, tid); n != want || err != nil {
			t.Fatalf("the adoption read %d bytes, want %d; %v", n, want, err)
		}
	}
	adopt(1, 4)
	adopt(2, 0)
	file, err := s.BlobPath(ctx, 1, tid)
	if err != nil {
		t.Fatal(err)
	}
	for name, reader := range map[string]func() (io.ReadCloser, error){
		"OpenBlob": func() (io.ReadCloser, error) { return s.OpenBlob(ctx, 1, tid) },
		"undo":     func() (io.ReadCloser, error) { return s.OpenBlob(ctx, 1, undoTxn(t, s, next)) },
		"BlobPath": func() (io.ReadCloser, error) {
			path, err := s.BlobPath(ctx, 1, tid)
			if err != nil {
				t.Fatal(err)
			}
			return os.Open(path)
		},
		"Iterate": func() (blob io.ReadCloser, opened error) {
			for txn, err := range s.Iterate(ctx, tid, tid) {
				if err != nil {
					t.Fatal(err)
				}
				for rec, err := range txn.Records {
					if err != nil {
						t.Fatal(err)
					}
					blob, opened = rec.OpenBlob(ctx)
				}
			}
			return blob, opened
		},
	} {
		remove(t, file)
		write(t, file, []byte("evil"))
		adopt(1, 0)
		if got, err := readAll(reader()); got != "good" || string(read(t, file)) != "good" {
			t.Errorf("%s got %q, %v, and left %q", name, got, err, read(t, file))
		}
	}
}

func TestPackFreesTheSumsOfBlobsThatAnotherProgramHasRemoved(t *testing.T) {
	t.Parallel()
	s, _ := tempBlobs(t, filestorage.Options{})
	tid := putBlob(t, s, 1, "old")
	file, err := s.BlobPath(t.Context(), 1, tid)
	if err != nil {
		t.Fatal(err)
	}
	remove(t, file)
	last := putBlob(t, s, 1, "new")
	pack(t, s, last, false)
	table, gone, kept := read(t, s.Name()+".blobsums"), tid.Bytes(), last.Bytes()
	if bytes.Contains(table, gone[:]) || !bytes.Contains(table, kept[:]) {
		t.Error("the table does not list just the remaining blob")
	}
}
