package blobstore

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// fillBlob gives the empty temporary file f the contents of blob. The file of another blob directory
// is shared if possible: by a reflink, or else by a hard link. In that case fillBlob removes f and
// returns the link, whose owner and mode must not be changed.
func (s *Store) fillBlob(ctx context.Context, u Upload, f *os.File, blob io.Reader) (link *os.File, sum *sums, err error) {
	if existing, ok := blob.(*blobdir.Existing); ok {
		if !existing.Own && osfile.Reflink(f, existing.File) == nil { // only a link shows that the space is shared
			sum, err = s.sumFile(ctx, existing.File)
			return nil, sum, err
		}
		if link = s.linkExisting(u.OID, f, existing); link != nil {
			sum, err = s.sumFile(ctx, link)
			return link, sum, errors.Join(err, f.Close(), os.Remove(f.Name()))
		}
	}
	if u.sums != nil {
		return nil, u.sums, s.copyBlob(ctx, u.OID, f, blob, nil)
	}
	sum = new(sums)
	return nil, sum, s.copyBlob(ctx, u.OID, f, blob, sum)
}

// linkExisting returns a hard link to existing beside the temporary file f, or nil if that is unsafe
// or impossible.
//
// Packs and repairs only remove and replace names, but the owner and the mode belong to both
// directories. They must therefore be those that a copy would get, which include no write permission.
// The file must also be world-readable, so that a later chown of one directory does not lock out
// the server of the other. None of that matters between the histories of one backend.
func (s *Store) linkExisting(oid storage.OID, f *os.File, existing *blobdir.Existing) *os.File {
	if s.protectBlob(oid, f) != nil {
		return nil
	}
	want, errWant := f.Stat()
	have, errHave := existing.Stat()
	if errWant != nil || errHave != nil {
		return nil
	}
	if public := have.Mode() == want.Mode() && have.Mode()&0o004 != 0 && osfile.SameOwner(have, want); !public && !existing.Own {
		return nil
	}
	path, err := s.link(existing.Name(), filepath.Dir(f.Name()))
	if err != nil {
		return nil
	}
	if link, err := os.Open(path); err == nil {
		if info, err := link.Stat(); err == nil && os.SameFile(info, have) { // a repair may have replaced it
			return link
		}
		_ = link.Close() // it was not used
	}
	s.removeTempBlob(path)
	return nil
}

// preferSaved returns the file that the storage has set aside for a restored revision, if it has the same
// bytes as blob, so that a resync needs no space for it (rule V15). Otherwise the result reads like blob.
func (s *Store) preferSaved(ctx context.Context, oid storage.OID, tid storage.TID, blob io.Reader) (_ io.Reader, release func()) {
	switch blob.(type) {
	case *blobdir.Existing, *prestagedReader: // it is shared already
		return blob, func() {}
	}
	path, info := blobdir.Find(s.SavedDirs(tid), oid, tid)
	if info == nil {
		return blob, func() {}
	}
	f, err := os.Open(path)
	if err != nil {
		return blob, func() {}
	}
	return sameOrOther(ctx, &blobdir.Existing{File: f, Size: info.Size(), Own: true}, blob), func() { _ = f.Close() }
}

// sameOrOther reads blob as far as it equals saved. It returns saved if that is to the end of both, and
// otherwise a reader that starts blob over.
func sameOrOther(ctx context.Context, saved *blobdir.Existing, blob io.Reader) io.Reader {
	size := min(saved.Size+1, bufferSize)
	theirs, ours := make([]byte, size), make([]byte, size)
	for matched := int64(0); ; {
		n, err := blob.Read(theirs)
		have, _ := saved.ReadAt(ours[:n], matched) // an unreadable file differs
		switch equal := bytes.Equal(theirs[:n], ours[:have]); {
		case equal && err == io.EOF && matched+int64(n) == saved.Size:
			return saved
		case equal && err == nil && n > 0 && ctx.Err() == nil:
			matched += int64(n)
			continue
		case err != nil:
			blob = readers.Failed{Err: err}
		}
		return io.MultiReader(io.NewSectionReader(saved, 0, matched), bytes.NewReader(theirs[:n]), blob)
	}
}
