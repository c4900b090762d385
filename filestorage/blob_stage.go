package filestorage

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// blobTxn is a transaction of a storage that has a blob directory. It implements storage.UndoTxn
// and storage.BlobTxn.
type blobTxn struct{ *txn }

// StoreBlob implements storage.BlobTxn. It streams the blob to disk. If the blob cannot be read or
// does not fit, nothing is staged.
func (t blobTxn) StoreBlob(ctx context.Context, oid storage.OID, serial storage.TID, data []byte, blob io.Reader) error {
	if len(data) == 0 {
		return &storage.InvalidError{Op: "store blob", Reason: "record data is empty"}
	}
	if err := storage.CheckStoredOID(oid, serial); err != nil {
		return err
	}
	return t.stageBlob(ctx, "store blob", change{kind: kindStore, oid: oid, tid: serial}, 0, data, blob)
}

// restoreBlob stages a restored record with a blob.
func (t *txn) restoreBlob(ctx context.Context, c change, record *storage.Record) error {
	if record.Data == nil {
		return &storage.InvalidError{Op: "restore", Reason: "a record without data cannot have a blob"}
	}
	blob, err := record.OpenBlob(heal.ForCopy(ctx))
	if err != nil {
		return fmt.Errorf("open the blob of object %v: %w", c.oid, err)
	}
	err = t.stageBlob(ctx, "restore", c, record.TID, record.Data, blob)
	return errors.Join(err, blob.Close())
}

// stageBlob stages a record with a blob. See [blobstore.Upload] for restored.
func (t *txn) stageBlob(ctx context.Context, op string, c change, restored storage.TID, data []byte, blob io.Reader) error {
	if t.state != stateOpen {
		return &storage.TxnStateError{Op: op, State: t.state.String()}
	}
	u := blobstore.Upload{Op: op, OID: c.oid, Restored: restored, Deferred: t.meta.Deferred}
	return t.s.blobs.Stage(ctx, u, blob, t.acceptBlob(ctx, op, c, data))
}

// acceptBlob returns the function that stages the record of a staged blob.
func (t *txn) acceptBlob(ctx context.Context, op string, c change, data []byte) func(*blobstore.Staged) error {
	return func(blob *blobstore.Staged) error {
		c.blob = blob
		err := t.stage(ctx, op, c, data)
		if err == nil {
			t.blobs = append(t.blobs, blob)
		}
		return err
	}
}

// dropBlobs removes the staged blobs that were not installed.
func (t *txn) dropBlobs(ctx context.Context) {
	t.s.blobs.Drop(ctx, t.blobs)
	t.blobs = nil
}

// BlobMover stores a blob by moving an existing file. The transactions of a [Storage] that has
// a blob directory implement it.
type BlobMover interface {
	storage.BlobTxn
	// MoveBlob is like StoreBlob, but takes the blob from the file at path. The file is moved
	// instead of copied if it is on the same file system as the blob directory. It corresponds to
	// ZODB's storeBlob.
	//
	// After a successful call the transaction owns the file: the file must not be written again,
	// and it is removed if the transaction aborts. After an error the file is still at path.
	// MoveBlob returns a [*storage.InvalidError] if path is not a regular file.
	MoveBlob(ctx context.Context, oid storage.OID, serial storage.TID, data []byte, path string) error
}

var _ BlobMover = blobTxn{}

// MoveBlob implements BlobMover.
func (t blobTxn) MoveBlob(ctx context.Context, oid storage.OID, serial storage.TID, data []byte, path string) error {
	if t.state != stateOpen {
		return &storage.TxnStateError{Op: "move blob", State: t.state.String()}
	}
	if len(data) == 0 {
		return &storage.InvalidError{Op: "move blob", Reason: "record data is empty"}
	}
	if err := storage.CheckStoredOID(oid, serial); err != nil {
		return err
	}
	u := blobstore.Upload{Op: "store blob", OID: oid, Deferred: t.meta.Deferred} // Op is for a copy
	return t.s.blobs.StageFile(ctx, u, path, t.acceptBlob(ctx, "move blob", change{kind: kindStore, oid: oid, tid: serial}, data))
}

var _ storage.BlobTaker = (*Storage)(nil)

// TakeBlobs stages blobs ahead of the transaction that stores them. It implements
// [storage.BlobTaker].
func (s *Storage) TakeBlobs(ctx context.Context, blobs []storage.NewBlob) ([]storage.TakenBlob, error) {
	txn, err := s.Begin(ctx, storage.Meta{}) // takes no lock
	if err != nil {
		return nil, err
	}
	if _, ok := txn.(blobTxn); !ok {
		return nil, &storage.UnsupportedError{Storage: s.path, Capability: "BlobTaker"}
	}
	return s.blobs.Take(ctx, blobs)
}
