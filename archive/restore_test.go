package archive_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestRestoreWritesEverythingOrRefusesAtOnce(t *testing.T) {
	t.Parallel()
	ctx, dir, db := t.Context(), t.TempDir(), memstorage.New("db")
	storagetest.Commit(t, db, map[storage.OID]string{1: "record"})
	last := storagetest.Transact(t, db, storage.Meta{User: []byte("user")}, func(txn storage.Txn) error {
		return storage.StoreBlob(ctx, txn, 2, 0, []byte("record"), strings.NewReader("blob"))
	})
	a, errInit := archive.Init(ctx, archive.Dir(dir), archive.Options{})
	archiver, errNew := archive.NewArchiver(archive.Dir(dir), archive.Config{})
	withoutBlobs, errOpen := filestorage.Open(ctx, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})
	if err := errors.Join(errInit, errNew, errOpen, archiver.Sync(ctx, archive.Source{Storage: db})); err != nil {
		t.Fatal(err)
	}
	defer withoutBlobs.Close()

	restored := memstorage.New("restored")
	if tid, err := a.Restore(ctx, restored, archive.Target{}); tid != last || err != nil {
		t.Fatalf("Restore returned %v, %v; want %v", tid, err, last)
	}
	want, _ := storagetest.Log(ctx, db)
	if got, err := storagetest.Log(ctx, restored); err != nil || !cmp.Equal(want, got) {
		t.Errorf("the restored log differs (%v):\n%s", err, cmp.Diff(want, got))
	}
	if _, err := a.Restore(ctx, restored, archive.Target{}); !isInvalid(err) {
		t.Errorf("Restore into a storage that is not empty returned %v", err)
	}

	refused := func(dst storage.Storage, want error) {
		t.Helper()
		_, err := a.Restore(ctx, dst, archive.Target{})
		if last, _ := dst.LastTID(ctx); !errors.Is(err, want) || last != 0 {
			t.Errorf("Restore wrote up to %v and returned %v; want %v", last, err, want)
		}
	}
	refused(withoutBlobs, errors.ErrUnsupported)
	if err := os.RemoveAll(filepath.Join(dir, "blobs")); err != nil {
		t.Fatal(err)
	}
	refused(memstorage.New("empty"), archive.ErrMissingBlob)
	if tid, err := a.Restore(ctx, memstorage.New("empty"), archive.Target{AllowMissingBlobs: true}); tid != last || err != nil {
		t.Errorf("Restore without the blob returned %v, %v", tid, err)
	}
}

func isInvalid(err error) bool {
	_, ok := errors.AsType[*storage.InvalidError](err)
	return ok
}

func TestMissingStoreOrSourceIsRefusedAtOnce(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	_, errInit := archive.Init(ctx, nil, archive.Options{})
	_, errOpen := archive.Open(ctx, nil, archive.Options{})
	_, errNew := archive.NewArchiver(nil, archive.Config{})
	archiver, err := archive.NewArchiver(archive.Dir(t.TempDir()), archive.Config{})
	if err != nil {
		t.Fatal(err)
	}
	for name, err := range map[string]error{
		"Init": errInit, "Open": errOpen, "NewArchiver": errNew,
		"Sync": archiver.Sync(ctx, archive.Source{}), "Run": archiver.Run(ctx, archive.Source{}),
	} {
		if !isInvalid(err) {
			t.Errorf("%s returned %v", name, err)
		}
	}
}
