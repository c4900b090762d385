package storage

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/base/txlink"
)

// OpenBlob opens the blob of oid, for reading in any order. The caller must close it, and should do so before the
// transaction ends. OpenBlob returns a [*NotFoundError] if the object does not exist or has no blob, and an
// [*UnsupportedError] if the storage has no blobs. If the record is that of a ZODB blob, a missing file
// is lost, which causes an [*InvalidError].
func (tx *Tx) OpenBlob(oid OID) (BlobReader, error) {
	loader := tx.blobLoader("open")
	o := tx.known(oid)
	switch {
	case tx.err != nil:
		return nil, tx.err
	case o.data == nil && (o.serial == 0 || o.deleted):
		return nil, &NotFoundError{OID: oid}
	}
	var blob BlobReader
	if blob, tx.err = tx.blobOf(loader, o); blob != nil || tx.err != nil {
		return blob, tx.err
	}
	return nil, &rewordedError{fmt.Sprintf("object %v has no blob", oid), &NotFoundError{OID: oid, Serial: o.serial}}
}

// blobOf opens the blob of o, whose serial is no guess. It returns nil if there is none.
func (tx *Tx) blobOf(loader BlobLoader, o *object) (BlobReader, error) {
	switch {
	case o.blob != nil:
		return &stagedBlob{readers.Spooled{Bytes: o.blob}}, nil
	case o.serial == 0 || o.deleted:
		return nil, nil
	}
	blob, err := loader.OpenBlob(tx.ctx, o.oid, o.serial)
	if err == nil {
		return newBlobReader(tx.ctx, blob, loader, o.oid, o.serial), nil
	}
	if isNotFound(err) {
		if err = tx.checkNotPacked(o.oid); err == nil && o.zodbBlob {
			err = tx.explainLostBlob(o)
		}
	}
	return nil, err
}

// PutBlob is like [Tx.Put], but also sets the blob of oid to the first size bytes of blob, such as
// an [*os.File] or a [*bytes.Reader]. It returns an [*UnsupportedError] if the storage has no blobs.
// It also does so for Python's server, or a mirror of one, unless data is a ZODB.blob.Blob pickle: that
// server recognizes blobs by their records, and would lose any other in an undo or a copy.
//
// The commit streams the blob, from its start in each attempt. It must therefore stay open and
// unchanged until [Transact] returns, and the commit fails if it is shorter than size. For a stream that can be
// read only once, such as the body of a request, call raidstorage.Spool before Transact.
func (tx *Tx) PutBlob(oid OID, data []byte, blob io.ReaderAt, size int64) error {
	if tx.writable() && (blob == nil || size < 0) {
		tx.err = &InvalidError{Op: "put blob", Reason: fmt.Sprintf("no blob, or a negative size, for object %v", oid)}
	}
	if tx.blobLoader("put") != nil && tx.Put(oid, data) == nil {
		tx.err = txlink.CheckBlobRecord(tx.link, data)
		tx.find(oid).blob = io.NewSectionReader(blob, 0, size)
	}
	return tx.err
}

// storeBlob stages o with a new or kept blob.
func (tx *Tx) storeBlob(txn Txn, o *object, blob io.Reader) error {
	if err := txlink.CheckBlobRecord(tx.link, o.data); err != nil {
		return err
	}
	return StoreBlob(tx.ctx, txn, o.oid, o.serial, o.data, blob)
}

// explainLostBlob returns the error for a ZODB blob without a file. That is a conflict if a pack has
// removed the revision.
func (tx *Tx) explainLostBlob(o *object) error {
	rev, err := tx.s.LoadBefore(tx.ctx, o.oid, o.serial+1)
	switch {
	case err != nil && !isNotFound(err):
		return err
	case rev.Serial != o.serial:
		return &ReadConflictError{OID: o.oid, Read: o.serial}
	}
	return &InvalidError{Op: "open blob", Reason: fmt.Sprintf("the blob file of object %v in transaction %v is lost", o.oid, o.serial)}
}

// blobLoader returns the blobs of the storage. If it returns nil, tx.err is the reason.
func (tx *Tx) blobLoader(op string) BlobLoader {
	if tx.err != nil {
		return nil
	}
	loader, err := Can[BlobLoader](tx.s)
	if err != nil {
		tx.err = fmt.Errorf("%s blob: %w", op, tx.explainNoBlobs(err))
	}
	return loader
}

// explainNoBlobs rewords the error of a storage that is no [BlobLoader], because users know the setting, not the interface.
func (tx *Tx) explainNoBlobs(err error) error {
	return &rewordedError{fmt.Sprintf(
		"storage %s, or one of its backends, has no blob directory; set filestorage.Options.BlobDir, or blob-dir on a server", tx.s.Name()), err}
}

// openBlob returns a reader of the new blob, which fails if that is too short.
func (o *object) openBlob() io.Reader { return &readers.Spooled{Bytes: o.blob} }

// isZODBBlob reports whether data starts with the class pickle that ZODB writes for a blob.
func isZODBBlob(data []byte) bool {
	return bytes.Contains(data[:min(len(data), 24)], []byte("cZODB.blob\nBlob\n"))
}

// resemblesBlob reports whether data may be the record of a ZODB blob, in any pickle protocol, or transformed by a Python
// wrapper, which prefixes a dot. A mirror asks its backups for the blobs of no other records (rule E9).
func resemblesBlob(data []byte) bool {
	return bytes.HasPrefix(data, []byte(".")) || bytes.Contains(data[:min(len(data), 128)], []byte("ZODB.blob"))
}

// maxOpenBlobs is the number of objects whose blobs a commit looks for at a time.
const maxOpenBlobs = 32

// maxUnfiltered is the number of objects up to which a blob filter would cost more than it saves.
const maxUnfiltered = 4

// openKeptBlobs opens the blobs of the objects whose data Put has replaced. No record shows whether it
// has a blob, so it asks for each that filter does not exclude, concurrently to overlap the round trips.
// The result is nil, or has an element for each object. The caller closes it, even after an error.
//
// A blob that a pack has removed belongs to an outdated revision, which the vote rejects.
func (tx *Tx) openKeptBlobs(objects []object, filter txlink.BlobFilter) ([]io.ReadCloser, error) {
	replaced := make([]int, 0, maxOpenBlobs)
	for i := range objects {
		if o := &objects[i]; o.serial != 0 && o.changed && !o.deleted && o.blob == nil {
			replaced = append(replaced, i)
		}
	}
	if len(replaced) == 0 {
		return nil, nil
	}
	loader, err := Can[BlobLoader](tx.s)
	if err != nil {
		for _, i := range replaced {
			o := &objects[i]
			listed, listErr := txlink.BlobListOf(tx.link).Has(tx.ctx, uint64(o.oid), uint64(o.serial))
			if listErr != nil {
				return nil, fmt.Errorf("look for the blob of object %v: %w", o.oid, listErr)
			}
			if listed || o.zodbBlob {
				return nil, fmt.Errorf("cannot keep the blob of object %v: %w", o.oid, tx.explainNoBlobs(err))
			}
		}
		return nil, nil
	}
	replaced = slices.DeleteFunc(replaced, func(i int) bool {
		return !objects[i].blobLike && !filter.MayHave(tx.ctx, uint64(objects[i].oid))
	})
	if len(replaced) == 0 {
		return nil, nil
	}
	blobs, errs := make([]io.ReadCloser, len(objects)), make([]error, len(objects))
	open := func(i int) {
		if blob, err := loader.OpenBlob(tx.ctx, objects[i].oid, objects[i].serial); err == nil {
			blobs[i] = blob
		} else if !isNotFound(err) {
			errs[i] = fmt.Errorf("look for the blob of object %v: %w", objects[i].oid, err)
		}
	}
	var others sync.WaitGroup
	for _, i := range replaced[1:] {
		others.Go(func() { open(i) })
	}
	open(replaced[0])
	others.Wait()
	return blobs, cmp.Or(errs...)
}

func closeBlobs(blobs []io.ReadCloser) {
	for _, blob := range blobs {
		if blob != nil {
			_ = blob.Close() // only read
		}
	}
}
