package zeoclient

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/portablefs"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// With a shared blob directory (ZEO's shared_blob_dir), blobs bypass the connection. The client
// writes a new blob to a ".tmp" file in its object's directory, fsyncs it, and passes its name to
// storeBlobShared. The server renames the file at the vote, or removes it on abort. A crash before
// that leaves a file that is never read.
//
// If a blob is not in the directory, or the server has not announced its transaction yet, the
// client requests it from the server, which alone knows whether it exists.

// BlobDirError reports that the shared blob directory is unusable.
// [storage.Classify] treats it as a storage failure, unless this process has run out
// of file descriptors.
type BlobDirError struct {
	Dir    string
	Reason string // may be empty
	Err    error  // may be nil
}

func (e *BlobDirError) Error() string {
	text := "shared blob directory " + e.Dir + ":"
	if e.Reason != "" {
		text += " " + e.Reason
	}
	if e.Err != nil {
		text = fmt.Sprintf("%s %v", text, e.Err)
	}
	return text
}

// Unwrap returns the cause if it is a failure of the storage or of this process.
func (e *BlobDirError) Unwrap() error {
	if e.Err == nil || storage.Classify(e.Err) != storage.ClassFailure && !readers.IsLocal(e.Err) {
		return nil
	}
	return e.Err
}

// sharedDir is the server's blob directory.
type sharedDir struct {
	path   string
	layout string
}

// openShared checks that path is a blob directory, by the marker file that the server creates.
func openShared(path string) (*sharedDir, error) {
	path = filepath.Clean(path)
	layout, marked, err := blobdir.LayoutOf(path)
	if err == nil && !marked {
		return nil, &BlobDirError{Dir: path, Reason: "not a server's blob directory: missing file " + blobdir.Marker}
	}
	if err != nil {
		return nil, &BlobDirError{Dir: path, Err: err}
	}
	return &sharedDir{path, layout}, nil
}

// create durably copies a blob into a new file for oid.
func (d *sharedDir) create(ctx context.Context, oid storage.OID, blob io.Reader) (*stagedBlob, error) {
	if _, err := openShared(d.path); err != nil {
		return nil, err // a directory that has vanished must not be recreated
	}
	file, err := d.createFile(filepath.Join(d.path, blobdir.Folder(d.layout, oid)))
	if err != nil {
		return nil, &BlobDirError{Dir: d.path, Err: err}
	}
	size, err := io.Copy(file, readers.WithContext(ctx, blob))
	if err == nil {
		err = file.Sync() // the server only renames it
	}
	if err == nil {
		err = file.Close()
	}
	if err != nil {
		_ = errors.Join(file.Close(), os.Remove(file.Name()))
		return nil, err
	}
	return &stagedBlob{path: file.Name(), size: size}, nil
}

// createTries limits the attempts to create a file in a directory that may be removed concurrently
// for being empty.
const createTries = 10

// createFile creates a file with a name that the server accepts. Only the umask restricts its
// permissions, because the server may run as another user.
func (d *sharedDir) createFile(folder string) (file *os.File, err error) {
	for range createTries {
		if err = os.MkdirAll(folder, 0o777); err != nil {
			return nil, err
		}
		name := filepath.Join(folder, fmt.Sprintf("raidstorage-%016x.tmp", rand.Uint64()))
		file, err = portablefs.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o666)
		if err == nil || !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fs.ErrExist) {
			break
		}
	}
	return file, err
}

// open opens a blob file. It returns nil, nil if the file does not exist.
func (d *sharedDir) open(oid storage.OID, serial storage.TID) (*os.File, error) {
	path := filepath.Join(d.path, blobdir.File(d.layout, oid, serial))
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		_, err := openShared(d.path)
		return nil, err
	}
	if err == nil && !info.Mode().IsRegular() { // opening a named pipe would block
		return nil, &BlobDirError{Dir: d.path, Reason: path + " is not a regular file"}
	}
	var file *os.File
	if err == nil {
		file, err = portablefs.Open(path)
	}
	if err != nil {
		return nil, &BlobDirError{Dir: d.path, Err: err}
	}
	return file, nil
}

// stageBlob copies a blob to the file that holds it until the vote.
func (t *txn) stageBlob(ctx context.Context, oid storage.OID, blob io.Reader) (*stagedBlob, error) {
	if t.s.shared == nil {
		return t.spoolBlob(ctx, blob)
	}
	return t.s.shared.create(ctx, oid, blob)
}

// storeSharedBlob sends a record with the name of its file in the shared directory.
func (t *txn) storeSharedBlob(ctx context.Context, o *op) error {
	return t.c.send(ctx, func(w *zeowire.Writer) error {
		return w.Message(zeowire.AsyncCall(zeowire.StoreBlobShared, zeowire.OID(o.oid), zeowire.TID(o.tid),
			zeowire.Bytes(o.data), zeowire.Text(filepath.Base(o.blob.path)), zeowire.Int(t.id)))
	})
}
