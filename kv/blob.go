package kv

import (
	"io"

	"github.com/zeoraid/raidstorage/storage"
)

// blobRecord is the record of a ZODB.blob.Blob.
const blobRecord = "\x80\x03cZODB.blob\nBlob\nq\x00.\x80\x03N."

// PutBlob is like [Bucket.Put], but also sets the blob of key to the first size bytes of blob. As with
// [storage.Tx.PutBlob], the storage needs a blob directory, and blob must stay open and unchanged until
// [storage.Transact] returns.
func (b *Bucket) PutBlob(key string, value []byte, blob io.ReaderAt, size int64) error {
	return b.s.fail(b.failed("put the blob of", key, b.putBlob(key, value, blob, size)))
}

// putBlob always creates a Blob, because Python may refer to the previous one elsewhere.
func (b *Bucket) putBlob(key string, value []byte, blob io.ReaderAt, size int64) error {
	if err := b.checkPut(key, value); err != nil {
		return err
	}
	oid, err := b.s.tx.Create([]byte(blobRecord))
	if err != nil {
		return err
	}
	if err := b.s.tx.PutBlob(oid, []byte(blobRecord), blob, size); err != nil {
		return err
	}
	return b.put(key, value, oid)
}

// OpenBlob opens the blob of key. The caller must close it, and should do so before the transaction ends. The error
// matches [storage.ErrNotFound] if the key does not exist or has no blob.
func (b *Bucket) OpenBlob(key string) (storage.BlobReader, error) {
	blob, err := b.openBlob(key)
	return blob, b.failed("open the blob of", key, err)
}

func (b *Bucket) openBlob(key string) (storage.BlobReader, error) {
	m, err := b.mapping(key)
	if err != nil {
		return nil, err
	}
	if m.blob == 0 {
		return nil, &missingError{"the key has no blob", storage.NotFoundError{OID: m.oid}}
	}
	blob, err := b.s.tx.OpenBlob(m.blob)
	return blob, dangling(err)
}
