package raidstorage

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
)

// Upload is a stream that [Spool] has saved in a temporary file. Pass it to Tx.PutBlob with its Size, in any number
// of attempts and transactions. Close frees the file, and is idempotent. The methods are safe for concurrent use.
type Upload interface {
	io.ReaderAt
	io.Closer
	// Size returns the length of the stream.
	Size() int64
}

// Spool reads r to its end, so that a transaction of s can store it as a blob. Call it before [Transact], whose
// function may run several times, and close the result afterwards. A slow upload then delays no other transaction.
//
// A mirror keeps the file with its own temporary files, as [Config.TempDirs] describes, and its commits read it from
// there. Any other storage uses [os.TempDir]. The file has no name, so a crash leaves nothing behind.
//
// An error wraps that of r, of the disk or of ctx, which does not interrupt a Read of r. Spool does not limit the size;
// use http.MaxBytesReader for that.
func Spool(ctx context.Context, s Storage, r io.Reader) (Upload, error) {
	file, err := spoolConfig(s).tempFile()
	if err != nil {
		return nil, err
	}
	size, err := appendBlob(ctx, file, r)
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	u := &upload{file: file, size: size}
	u.users.Store(1)
	return u, nil
}

// spoolConfig returns the configuration of the mirror that s is or wraps, or else the defaults.
func spoolConfig(s Storage) *Config {
	switch s := s.(type) {
	case *Mirror:
		return &s.cfg
	case interface{ Unwrap() Storage }:
		return spoolConfig(s.Unwrap())
	}
	return &Config{disks: new(tempdir.Disks)}
}

// upload implements Upload.
type upload struct {
	file   *tempdir.File
	size   int64
	closed atomic.Bool
	// users counts the caller of Spool and the transactions that read the file. A backend that hangs may read it long
	// after the commit.
	users atomic.Int32
}

// Size implements [Upload].
func (u *upload) Size() int64 { return u.size }

// ReadAt implements [io.ReaderAt].
func (u *upload) ReadAt(p []byte, off int64) (int, error) {
	if u.closed.Load() {
		return 0, fs.ErrClosed
	}
	return u.file.ReadAt(p, off)
}

// Close implements [io.Closer].
func (u *upload) Close() error {
	if u.closed.Swap(true) {
		return nil
	}
	return u.release()
}

// retain adds a user, unless the upload is closed.
func (u *upload) retain() bool {
	for users := u.users.Load(); !u.closed.Load(); users = u.users.Load() {
		if u.users.CompareAndSwap(users, users+1) {
			return true
		}
	}
	return false
}

func (u *upload) release() error {
	if u.users.Add(-1) > 0 {
		return nil
	}
	return u.file.Close()
}

// borrowUpload returns a spool that shares the file of the upload that blob reads, or nil if Tx.PutBlob was not
// given one. That saves a second copy.
func borrowUpload(blob io.Reader) *blobSpool {
	r, ok := blob.(*readers.Spooled)
	if !ok || r.Offset != 0 {
		return nil
	}
	outer, off, size := r.Bytes.Outer()
	u, ok := outer.(*upload)
	if !ok || size > u.size-off || !u.retain() { // copying it reports the error
		return nil
	}
	return &blobSpool{file: uploadShare{u}, bytes: io.NewSectionReader(u.file, off, size)}
}

// uploadShare is a transaction's reference to an upload.
type uploadShare struct{ upload *upload }

// Close implements [io.Closer].
func (s uploadShare) Close() error { return s.upload.release() }
