package logcopy_test

import (
	"context"
	"errors"
	"iter"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func commitBlob(t *testing.T, s storage.Storage, oid storage.OID) storage.TID {
	t.Helper()
	return storagetest.Transact(t, s, storage.Meta{User: []byte("user")}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, oid, 0, []byte("cZODB.blob\nBlob\nq\x00.N."), strings.NewReader("blob"))
	})
}

func change(t *testing.T, s storage.Storage, data string) storage.TID {
	t.Helper()
	return storagetest.Commit(t, s, map[storage.OID]string{1: data})
}

func packThrough(t *testing.T, s storage.Packer, tid storage.TID) {
	t.Helper()
	if err := s.Pack(t.Context(), storage.PackOptions{Through: tid}); err != nil {
		t.Fatal(err)
	}
}

func wantExactCopy(t *testing.T, target, source storage.Storage) {
	t.Helper()
	tid, err := logcopy.Copy(t.Context(), target, source, false)
	want, errWant := storagetest.Log(t.Context(), source)
	got, errGot := storagetest.Log(t.Context(), target)
	if err = errors.Join(err, errWant, errGot); err != nil || tid != want[len(want)-1].TID || !cmp.Equal(want, got) {
		t.Fatalf("Copy returned %v, %v; the logs differ by:\n%s", tid, err, cmp.Diff(want, got))
	}
}

func wantRefusal(t *testing.T, target, source storage.Storage, why string) {
	t.Helper()
	_, err := logcopy.Copy(t.Context(), target, source, false)
	if _, ok := errors.AsType[*storage.InvalidError](err); !ok || !strings.Contains(err.Error(), why) {
		t.Errorf("Copy returned %v, want a refusal with %q", err, why)
	}
}

func TestCopyResumesAndExtends(t *testing.T) {
	t.Parallel()
	source, target := memstorage.New("source"), storagetest.Faulty(storagetest.NewMirror(t, "a", "b"))
	change(t, source, "packed away")
	packThrough(t, source, change(t, source, "packed"))
	commitBlob(t, source, 2)
	change(t, source, "later")
	target.Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Fail, After: 2, Times: 1})
	if _, err := logcopy.Copy(t.Context(), target, source, false); !errors.Is(err, storagetest.ErrInjected) {
		t.Fatalf("Copy returned %v", err)
	}
	wantExactCopy(t, target, source)
	change(t, source, "after the copy")
	wantExactCopy(t, target, source)
	wantExactCopy(t, target, source)
	change(t, target, "diverged")
	change(t, source, "diverged")
	wantRefusal(t, target, source, "not in the source")
}

// packedMidway commits and packs when an iteration over the whole log has ended.
type packedMidway struct {
	storage.Forwarder
	pack func()
}

func (p packedMidway) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		if p.Inner.Iterate(ctx, from, through)(yield); from == 1 && through == storage.MaxTID {
			p.pack()
		}
	}
}

func TestCopyRefusesASourceThatWasPackedBeyondIt(t *testing.T) {
	t.Parallel()
	source, target := memstorage.New("source"), memstorage.New("target")
	commitBlob(t, source, 2)
	wantRefusal(t, target, packedMidway{storage.Forwarder{Inner: source}, func() {
		change(t, source, "packed away")
		packThrough(t, source, change(t, source, "packed"))
	}}, "packed beyond")
	wantRefusal(t, target, source, "packed beyond")
}

func TestCopyLosesNoBlobUnnoticed(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	open := func(opts filestorage.Options) storage.Storage {
		s, err := filestorage.Open(t.Context(), filepath.Join(dir, "Data.fs"), opts)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { s.Close() })
		return s
	}
	source := open(filestorage.Options{BlobDir: filepath.Join(dir, "blobs")})
	tid := commitBlob(t, source, 2)
	if err := os.Remove(filepath.Join(dir, "blobs", blobdir.File(blobdir.Bushy, 2, tid))); err != nil {
		t.Fatal(err)
	}
	for name, source := range map[string]storage.Storage{"lost file": source, "no directory": open(filestorage.Options{ReadOnly: true})} {
		target := memstorage.New("target")
		_, err := logcopy.Copy(t.Context(), target, source, false)
		if _, ok := errors.AsType[*logcopy.MissingBlobError](err); !ok {
			t.Errorf("%s: Copy returned %v", name, err)
		}
		if last, err := logcopy.Copy(t.Context(), target, source, true); last != tid || err != nil {
			t.Errorf("%s: with missing blobs allowed, Copy returned %v, %v", name, last, err)
		}
	}
}
