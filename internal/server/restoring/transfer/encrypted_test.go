package transfer

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// encryptedDatabase creates a file with a blob whose record does not show its class.
func encryptedDatabase(t *testing.T, l location.Location) (_ *filestorage.Storage, blobPath string) {
	db := create(t, l)
	storagetest.Commit(t, db, map[storage.OID]string{0: ".eroot"})
	tid := storagetest.Transact(t, db, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, 1, 0, []byte(".esecret"), strings.NewReader("a contract"))
	})
	blobPath, err := db.BlobPath(t.Context(), 1, tid)
	testutil.Must(t, err)
	return db, blobPath
}

func TestEncryptedBlobIsCopiedBetweenAllKindsOfLocation(t *testing.T) {
	dir := t.TempDir()
	db, _ := encryptedDatabase(t, file(dir, "db"))
	store := archive.Dir(filepath.Join(dir, "archive"))
	_, err := archive.Init(t.Context(), store, archive.Options{})
	testutil.Must(t, err)
	chain := []location.Location{
		serve(t, db), {Kind: location.Archive, Target: store.Name()}, serve(t, create(t, file(dir, "served"))),
		file(dir, "first"), file(dir, "second"),
	}
	for i, dest := range chain[1:] {
		if r, err := Run(t.Context(), newJob(chain[i], dest)); err != nil || r.Blobs != 1 || r.MissingBlobs != 0 || r.BlobDirOmitted {
			t.Fatalf("copy to %v = %+v, %v", dest, r, err)
		}
	}
	for _, source := range chain {
		job := newJob(source, location.Location{Target: filepath.Join(t.TempDir(), "Data.fs")})
		wantRefused(t, job, "has no blob directory")
	}
}

func TestCopyReportsTheLostBlobOfAnEncryptedRecord(t *testing.T) {
	dir := t.TempDir()
	db, blob := encryptedDatabase(t, file(dir, "db"))
	testutil.Must(t, os.Remove(blob))
	for _, source := range []location.Location{file(dir, "db"), serve(t, db)} {
		job := newJob(source, file(t.TempDir(), "copy"))
		wantRefused(t, job, "is missing")
		job.AllowMissingBlobs, job.MissingBlob = true, func(storage.OID, storage.TID) {}
		if r, err := Run(t.Context(), job); err != nil || r.MissingBlobs != 1 {
			t.Errorf("copy of %v = %+v, %v", source, r, err)
		}
	}
}

func TestCopyWarnsWhenBlobsCannotBeDetermined(t *testing.T) {
	dir := t.TempDir()
	_, blob := encryptedDatabase(t, file(dir, "db"))
	testutil.Must(t, os.RemoveAll(filepath.Dir(blob)))
	for _, source := range []location.Location{file(dir, "db"), {Target: file(dir, "db").Target}} {
		var warnings []string
		job := newJob(source, file(t.TempDir(), "copy"))
		job.Warn = func(message string) { warnings = append(warnings, message) }
		r, err := Run(t.Context(), job)
		omitted := source.BlobDir == ""
		if err != nil || !r.BlobsUnknown || r.BlobDirOmitted != omitted || len(warnings) != 1 || strings.Contains(warnings[0], "-blob-dir") != omitted {
			t.Errorf("copy = %+v, %v, with warnings %q", r, err, warnings)
		}
	}
}
