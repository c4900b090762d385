package remote_test

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/storage"
)

// setAside is a host whose backend has had the log of source, and has saved it.
type setAside struct {
	dir    string
	leader storage.Storage // the backend as the leader sees it
	file   storage.Storage
}

func newSetAside(t *testing.T, link *fillLink, source storage.Storage) setAside {
	ctx, dir := t.Context(), t.TempDir()
	var file atomic.Value
	opts := filestorage.Options{BlobDir: filepath.Join(dir, "blobs"), Durability: filestorage.NoSync}
	leader := dial(t, link.serve(t, keepOpened(inFile(dir, opts), &file)))
	h := setAside{dir, leader, file.Load().(storage.Storage)}
	h.fill(t, source)
	last, err := source.LastTID(ctx)
	noError(t, err)
	noError(t, storage.Forwarder{Inner: leader}.TruncateAfter(ctx, 0, last))
	link.trips.Store(0)
	return h
}

func (h setAside) fill(t *testing.T, source storage.Storage) {
	t.Helper()
	_, err := logcopy.Copy(t.Context(), h.leader, source, false)
	noError(t, err)
	wantSameLog(t, source, h.file)
}

// blob returns the first file of oid in the saved or the live blob directory.
func (h setAside) blob(t *testing.T, saved bool, oid storage.OID) (path string, info os.FileInfo) {
	dir := filepath.Join(h.dir, "blobs")
	if saved {
		dir = h.file.Name() + ".tr0.blobs"
	}
	blobdir.Walk(dir, func(name blobdir.Name) bool {
		if name.OID == oid {
			path, info = blobdir.Find([]string{dir}, oid, name.TID)
		}
		return info == nil
	})
	if info == nil {
		t.Fatalf("%s has no blob of %v", dir, oid)
	}
	return path, info
}

func TestSavedBlobThatChangesAfterItsChecksumIsNotUsed(t *testing.T) {
	t.Parallel()
	ctx, source := t.Context(), fillSource(t, 1, 10)
	h := newSetAside(t, new(fillLink), source)
	w := logcopy.NewWriter(h.leader, true)
	for txn, err := range source.Iterate(ctx, 0, storage.MaxTID) {
		noError(t, err)
		_, err = w.Append(ctx, withBlobs(txn, func(ctx context.Context) (io.ReadCloser, error) { // the checksum has arrived
			path, _ := h.blob(t, true, 1)
			noError(t, os.WriteFile(path+".new", []byte("xxxxxxxxxx"), 0o400))
			noError(t, os.Rename(path+".new", path))
			return source.OpenBlob(ctx, 1, txn.TID)
		}), 0)
		noError(t, err)
		break
	}
	if err := w.Flush(ctx); err == nil || len(mustLog(t, h.file)) > 0 {
		t.Fatalf("the transaction was appended: %v", err)
	}
	h.fill(t, source)
}
