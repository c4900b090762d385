package filestorage

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/storage"
)

var _ storage.BlobTaker = (*Storage)(nil)

// prestagedBlob is a blob in tmp, durable already, that belongs to no transaction. In place of a copy
// (see blob.go) those that store it give its file another name, which is theirs.
type prestagedBlob struct {
	s    *Storage
	path string
}

// TakeBlobs stages blobs ahead of the transaction that stores them. It implements
// [storage.BlobTaker].
func (s *Storage) TakeBlobs(ctx context.Context, blobs []storage.NewBlob) ([]storage.TakenBlob, error) {
	txn, err := s.Begin(ctx, storage.Meta{}) // it takes no lock
	if err != nil {
		return nil, err
	}
	t, ok := txn.(blobTxn)
	if !ok {
		return nil, &storage.UnsupportedError{Storage: s.path, Capability: "BlobTaker"}
	}
	all := make([]storage.TakenBlob, len(blobs))
	for i, b := range blobs {
		path, err := t.linkFile(b)
		if err != nil { // it is on another file system, say
			path, err = t.copyToTemp(ctx, "take blob", b.OID, b.Reader())
		}
		if err != nil {
			for _, taken := range all[:i] {
				taken.Release()
			}
			return nil, err
		}
		all[i] = &prestagedBlob{s, path}
	}
	return all, nil
}

// linkFile gives the file of a blob a name in tmp, and makes it durable.
func (t *txn) linkFile(b storage.NewBlob) (string, error) {
	if b.Path == "" {
		return "", fs.ErrNotExist
	}
	dir, err := t.s.blobs.stagingDir(b.OID)
	if err != nil {
		return "", err
	}
	path, err := t.link(b.Path, dir)
	if err != nil {
		return "", err
	}
	f, err := os.Open(path)
	if err == nil {
		err = errors.Join(t.syncBlob(b.OID, f), f.Close())
	}
	if err != nil {
		return "", errors.Join(err, os.Remove(path))
	}
	return path, nil
}

// link gives a file a temporary name in dir.
func (t *txn) link(from, dir string) (string, error) {
	if err := t.s.enter(); err != nil {
		return "", err
	}
	defer t.s.calls.Done()
	path := filepath.Join(dir, t.s.blobs.tempPrefix()+rand.Text()+blobTempSuffix)
	if err := os.Link(from, path); err != nil {
		return "", err
	}
	info, err := os.Lstat(path)
	if err == nil && !info.Mode().IsRegular() { // where clients share the directory it may be anything
		err = fmt.Errorf("%q is not a regular file", from)
	}
	if err != nil {
		return "", errors.Join(err, os.Remove(path))
	}
	return path, nil
}

// Open implements storage.TakenBlob.
func (b *prestagedBlob) Open(context.Context) (io.ReadCloser, error) {
	f, err := os.Open(b.path)
	if err != nil {
		return nil, b.s.ioError("open staged blob", err)
	}
	return &prestagedReader{f, b}, nil
}

// Release implements storage.TakenBlob.
func (b *prestagedBlob) Release() {
	if b.s.enter() != nil {
		return // Close has removed it
	}
	defer b.s.calls.Done()
	b.s.removeTempBlob(b.path)
}

// prestagedReader reads a blob that was taken.
type prestagedReader struct {
	*os.File
	blob *prestagedBlob
}

// linkPrestaged gives a blob that this storage has taken a name in tmp for the transaction. Where
// the file system has no such links it is copied, as others are: false.
func (t *txn) linkPrestaged(blob io.Reader) (path string, linked bool) {
	r, ok := blob.(*prestagedReader)
	if !ok || r.blob.s != t.s {
		return "", false
	}
	path, err := t.link(r.blob.path, filepath.Dir(r.blob.path))
	return path, err == nil
}
