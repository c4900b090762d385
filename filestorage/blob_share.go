package filestorage

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/blobdir"
	"github.com/zeoraid/raidstorage/storage"
)

// fillBlob gives the empty temporary file f the contents of blob. The file of another blob directory
// is shared if possible: by a reflink, or else by a hard link. In that case fillBlob removes f and
// returns the link, whose owner and mode must not be changed.
func (t *txn) fillBlob(ctx context.Context, oid storage.OID, f *os.File, blob io.Reader) (link *os.File, _ error) {
	if existing, ok := blob.(*blobdir.Existing); ok {
		if osfile.Reflink(f, existing.File) == nil {
			return nil, nil
		}
		if link = t.linkExisting(oid, f, existing); link != nil {
			return link, errors.Join(f.Close(), os.Remove(f.Name()))
		}
	}
	return nil, t.copyBlob(ctx, oid, f, blob)
}

// linkExisting returns a hard link to existing beside the temporary file f, or nil if that is unsafe
// or impossible.
//
// Packs and repairs only remove and replace names, but the owner and the mode belong to both
// directories. They must therefore be those that a copy would get, which include no write permission.
// The file must also be world-readable, so that a later chown of one directory does not lock out
// the server of the other.
func (t *txn) linkExisting(oid storage.OID, f *os.File, existing *blobdir.Existing) *os.File {
	if t.protectBlob(oid, f) != nil {
		return nil
	}
	want, errWant := f.Stat()
	have, errHave := existing.Stat()
	if errWant != nil || errHave != nil || have.Mode() != want.Mode() || have.Mode()&0o004 == 0 || !osfile.SameOwner(have, want) {
		return nil
	}
	path, err := t.link(existing.Name(), filepath.Dir(f.Name()))
	if err != nil {
		return nil
	}
	if link, err := os.Open(path); err == nil {
		if info, err := link.Stat(); err == nil && os.SameFile(info, have) { // a repair may have replaced it
			return link
		}
		_ = link.Close() // it was not used
	}
	t.s.removeTempBlob(path)
	return nil
}
