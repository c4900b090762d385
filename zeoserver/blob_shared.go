package zeoserver

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// blobSharer is a storage whose blob directory clients may share: those that reach it
// by the same path put their blobs there themselves, and read them there.
type blobSharer interface {
	// BlobFolder returns the directory of the blobs of oid, below the blob directory.
	BlobFolder(oid storage.OID) (string, error)
}

// storeBlobShared stores a blob that the client has put into the shared directory. A
// mirror has none: no directory of one backend is always whole.
func (c *conn) storeBlobShared(k call, args *arguments) error {
	o := op{kind: opBlob, oid: args.oid(0), serial: args.tidOr(1, 0)}
	data, name := args.bytes(2), args.text(3)
	if args.err != nil {
		return args.err
	}
	t, err := c.txnByID(args.at(4))
	if err != nil {
		return err
	}
	if !t.acceptsOps() || t.rejection != nil {
		k.reply(zeowire.None())
		return nil
	}
	sharer, ok := c.store.storage.(blobSharer)
	if !ok {
		return t.rejectCall(k, zeowire.NewException(zeowire.ClassUnsupported,
			zeowire.Text("this server does not share a blob directory; set shared-blob-dir to off in the client's <zeoclient> section")))
	}
	if !isTemporaryName(name) { // it would be moved: it must not be another's blob
		return zeowire.ValueError(name)
	}
	folder, err := sharer.BlobFolder(o.oid)
	if err != nil {
		return t.rejectCall(k, err)
	}
	path := filepath.Join(folder, name)
	if err := checkRegularFile(path); err != nil {
		return t.rejectCall(k, fmt.Errorf("%w; check that client and server use the same blob directory (shared-blob-dir)", err))
	}
	if err := t.log.addBlob(o, data, path); err != nil {
		return t.rejectCall(k, bufferError(err))
	}
	k.reply(zeowire.None())
	return nil
}

// checkRegularFile returns an error unless path is a regular file, and no folder of blobs on the way
// to it is a link: who opens a pipe waits for its other end, while nobody else commits.
func checkRegularFile(path string) error {
	info, err := os.Lstat(path)
	if err == nil && !info.Mode().IsRegular() {
		err = fmt.Errorf("%q is not a regular file", path)
	}
	for dir := filepath.Dir(path); err == nil && strings.HasPrefix(filepath.Base(dir), "0x"); dir = filepath.Dir(dir) {
		if info, err = os.Lstat(dir); err == nil && !info.IsDir() {
			err = fmt.Errorf("%s is not a directory", dir)
		}
	}
	return err
}

// isTemporaryName tells whether a file is named as ZEO's clients name those of blobs that
// are not stored yet: it ends with ".tmp" and at most one character more.
func isTemporaryName(name string) bool {
	if name == "" || strings.ContainsAny(name, "/\\\x00") {
		return false
	}
	return strings.HasSuffix(name, ".tmp") || strings.HasSuffix(name[:len(name)-1], ".tmp")
}
