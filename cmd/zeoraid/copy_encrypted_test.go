package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestCommandsDoNotOverlookTheBlobOfAnEncryptedRecord(t *testing.T) {
	t.Parallel()
	d := t.TempDir()
	s, err := filestorage.Open(t.Context(), d+"/a.fs", filestorage.Options{BlobDir: d + "/a"})
	if err != nil {
		t.Fatal(err)
	}
	storagetest.Commit(t, s, map[storage.OID]string{0: ".eroot"})
	tid := storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, 1, 0, []byte(".esecret"), strings.NewReader("a contract"))
	})
	s.Close()
	runExpecting(t, 1, "cannot be determined whether it has all blobs", "copy", d+"/a.fs", emptyArchive(t, d+"/archive", nil))
	runExpecting(t, 0, "cannot be determined whether it has all blobs", "restore", d+"/archive", d+"/b.fs")
	runExpecting(t, 0, "and 0 blobs", "copy", d+"/a.fs", d+"/c.fs", "-allow-missing-blobs")
	if err := os.Remove(filepath.Join(d, "a", blobdir.File(blobdir.Bushy, 1, tid))); err != nil {
		t.Fatal(err)
	}
	runExpecting(t, 2, ": 1 finding", "fs", "check", "-blob-dir", d+"/a", d+"/a.fs")
}
