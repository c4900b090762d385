package filestorage

import (
	"context"
	"errors"
	"io/fs"
	"os"

	"github.com/zeoraid/raidstorage/internal/blobdir"
	"github.com/zeoraid/raidstorage/internal/osfile"
	"github.com/zeoraid/raidstorage/internal/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// blobSalvage takes blobs over to a new directory.
type blobSalvage struct {
	file    func(storage.OID, storage.TID) string // where a blob was
	filter  *blobFilter
	fresh   *blobDir
	pending []salvagedBlob // of the transaction being written
}

// salvagedBlob is a blob of a record that is copied.
type salvagedBlob struct {
	blobName
	from    string // empty if it is missing
	missing Finding
}

// newBlobSalvage makes the directory that opts names, with the layout of the old one;
// nil if there are no blobs to look for.
func newBlobSalvage(opts *InspectOptions) (*blobSalvage, error) {
	if opts.FreshBlobDir == "" && opts.BlobDir == "" && opts.BlobFile == nil {
		return nil, nil
	}
	invalid := func(reason string) error { return &storage.InvalidError{Op: "recover", Reason: reason} }
	if opts.FreshBlobDir == "" {
		return nil, invalid("no blob directory was given for the new file")
	}
	b := &blobSalvage{file: opts.BlobFile}
	lawn := false
	if opts.BlobDir != "" {
		old, err := openBlobDir(opts.BlobDir, true, false)
		if err != nil {
			return nil, err
		}
		b.file, b.filter, lawn = old.file, newBlobFilter(old), old.isLawn()
	}
	if b.file == nil {
		return nil, invalid("no source blob directory was given")
	}
	if err := os.Mkdir(opts.FreshBlobDir, privateDir); err != nil {
		if errors.Is(err, fs.ErrExist) {
			err = errors.Join(invalid(opts.FreshBlobDir+" already exists"), err)
		}
		return nil, err
	}
	var err error
	if old, missing := os.Stat(opts.BlobDir); missing == nil { // whoever uses that is to use this one
		err = errors.Join(os.Chmod(opts.FreshBlobDir, old.Mode().Perm()), osfile.ChownLike(opts.FreshBlobDir, old))
	}
	if err == nil {
		err = b.open(opts.FreshBlobDir, lawn)
	}
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(opts.FreshBlobDir))
	}
	return b, nil
}

func (b *blobSalvage) open(path string, lawn bool) (err error) {
	if lawn {
		d := blobDir{path: path, sync: true, syncFile: (*os.File).Sync}
		if err := d.writeMarker(blobdir.Marker, blobdir.Lawn); err != nil {
			return err
		}
	}
	b.fresh, err = openBlobDir(path, false, true)
	return err
}

// remove removes the new directory, after an error.
func (b *blobSalvage) remove() error {
	if b == nil {
		return nil
	}
	return os.RemoveAll(b.fresh.path)
}

// blobOf looks for the blob of a record that was copied. Its file is named after the
// transaction; if the two differ, the record may know its name better.
func (s *salvager) blobOf(ctx context.Context, it *recordSpan) error {
	b := s.blobs
	name := blobName{it.oid, s.txn.tid}
	if b.filter.mayHave(it.oid) {
		for _, tid := range []storage.TID{s.txn.tid, it.tid} {
			path := b.file(it.oid, tid)
			if path == "" {
				return nil
			}
			_, err := os.Stat(path)
			if err == nil {
				b.pending = append(b.pending, salvagedBlob{blobName: name, from: osfile.RealPath(path)})
				return nil
			}
			if !isMissing(err) {
				return err
			}
		}
	}
	is, err := s.isBlob(ctx, it)
	if is {
		b.pending = append(b.pending, salvagedBlob{blobName: name, missing: Finding{
			Kind: kindBlob, Offset: it.pos, TID: s.txn.tid, OID: it.oid, Object: true,
			Text: "blob file is missing; the record was copied without it",
		}})
	}
	return err
}

// isBlob tells whether the class of the record is that of blobs.
func (s *salvager) isBlob(ctx context.Context, it *recordSpan) (bool, error) {
	source, bad, err := s.dataOf(ctx, it.recordHeader)
	if bad != "" || err != nil || source.size == 0 || source.size > maxBlobRecord {
		return false, err
	}
	if err := s.load(source, source.size); err != nil {
		return false, err
	}
	return pickleref.IsBlob(s.data), nil
}

// linkBlobs puts the blobs of a transaction that was written into the new directory.
func (s *salvager) linkBlobs() error {
	if s.blobs == nil {
		return nil
	}
	for _, b := range s.blobs.pending {
		if b.from == "" {
			s.found(b.missing)
			continue
		}
		if err := s.blobs.fresh.linkDurably(b.from, b.blobName); err != nil {
			return err
		}
		s.report.Blobs++
	}
	s.blobs.pending = s.blobs.pending[:0]
	return nil
}
