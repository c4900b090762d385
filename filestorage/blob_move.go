package filestorage

import (
	"context"
	"errors"
	"os"

	"github.com/zeoraid/raidstorage/storage"
)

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
	info, err := os.Lstat(path)
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return &storage.InvalidError{Op: "move blob", Reason: path + " is not a regular file"}
	}
	f, err := t.createBlob(ctx, oid) // for its name
	if err != nil {
		return err
	}
	temp := f.Name()
	err = f.Close()
	if err == nil {
		err = os.Rename(path, temp)
	}
	if err != nil { // on another file system
		return errors.Join(ignoreMissing(os.Remove(temp)), t.copyAndRemove(ctx, oid, serial, data, path))
	}
	c := change{kind: kindStore, oid: oid, tid: serial, blob: &stagedBlob{temp: temp}}
	if err = t.syncMoved(oid, temp); err == nil {
		err = t.stage(ctx, "move blob", c, data)
	}
	if err != nil {
		return errors.Join(err, os.Rename(temp, path), os.Chmod(path, info.Mode().Perm()))
	}
	t.blobs = append(t.blobs, c.blob)
	return nil
}

func (t blobTxn) syncMoved(oid storage.OID, temp string) error {
	f, err := os.Open(temp)
	if err != nil {
		return err
	}
	return errors.Join(t.syncBlob(oid, f), f.Close())
}

func (t blobTxn) copyAndRemove(ctx context.Context, oid storage.OID, serial storage.TID, data []byte, path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	err = t.StoreBlob(ctx, oid, serial, data, f)
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := os.Remove(path); err != nil {
		t.s.log.Warn("failed to remove the source file of a copied blob", "backend", t.s.path, "oid", oid, "err", err)
	}
	return nil
}
