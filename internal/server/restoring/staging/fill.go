package staging

import (
	"cmp"
	"context"
	"io"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// blobFiles is the blob store of a storage that is not open.
type blobFiles interface {
	HasSums(storage.OID, storage.TID) bool
	Add(context.Context, storage.OID, storage.TID, io.Reader) (added, damaged bool, _ error)
	Flush() error
	Close() error
}

// Filler copies blobs into the gaps of a blob directory, and removes them from its [Gaps]. Each blob must satisfy the
// checksums that the donor or the destination has recorded.
type Filler struct {
	files blobFiles
	dir   string
	gaps  Gaps
}

// NewFiller returns a Filler for the blob directory of place. staged means that place is staged data. Otherwise a server
// may be using the directory, and the Filler replaces no file.
func NewFiller(ctx context.Context, place location.Location, staged bool, gaps Gaps) (*Filler, error) {
	files, err := opening.Private[*filestorage.Storage]().OpenBlobFiles(ctx, place.Target, place.BlobDir)
	if err != nil {
		return nil, err
	}
	if staged {
		files.Own()
	}
	return &Filler{files, place.BlobDir, gaps}, nil
}

// Close returns an error unless all copied blobs are durable.
func (f *Filler) Close() error { return f.files.Close() }

// BlobDir is a blob directory, with the log beside which its checksums lie. That log need not exist.
type BlobDir struct {
	Log, Path string
	// Related means that the directory belongs to the restored database. Otherwise only checksums can show that a file is
	// the right one.
	Related bool
}

// FromDir copies the blobs that dir has.
func (f *Filler) FromDir(ctx context.Context, dir BlobDir) (failed error) {
	donor, err := opening.Private[*filestorage.Storage]().OpenBlobFiles(ctx, dir.Log, dir.Path)
	if err != nil {
		return err
	}
	defer donor.Close() // only read
	for id := range f.gaps {
		if !dir.Related && !f.files.HasSums(id.OID, id.TID) {
			continue
		}
		_, err := f.addBlob(ctx, id, func(ctx context.Context) (io.ReadCloser, error) { return donor.OpenBlob(ctx, id.OID, id.TID) })
		failed = cmp.Or(failed, err)
		if ctx.Err() != nil || IsFull(err) {
			return cmp.Or(ctx.Err(), err)
		}
	}
	return cmp.Or(f.files.Flush(), failed)
}

// FromLog copies the blobs whose records donor has. It reads that log once.
func (f *Filler) FromLog(ctx context.Context, donor location.Donor) (failed error) {
	log, err := donor.OpenSource(ctx, archive.Target{At: donor.At}, new(location.Check))
	if err != nil && donor.At != 0 { // the archive lacks that state
		return nil
	} else if err != nil {
		return err
	}
	defer log.Close() // only read
	from, through := storage.MaxTID, storage.TID(0)
	for id := range f.gaps {
		from, through = min(from, id.TID), max(through, id.TID)
	}
	for rec, err := range Records(log.Iterate(ctx, from, through)) {
		id := compare.BlobID{OID: rec.OID, TID: rec.TID}
		if gap, wanted := f.gaps[id]; err == nil && wanted && rec.OpenBlob != nil {
			var absent bool
			absent, err = f.addBlob(ctx, id, rec.OpenBlob)
			if absent && gap == Missing && donor.Kind == location.Archive {
				f.gaps[id] = NeverArchived // an archive reports any other absent blob as damage
			}
		}
		failed = cmp.Or(failed, err)
		if ctx.Err() != nil || IsFull(err) {
			return cmp.Or(ctx.Err(), err)
		}
	}
	return cmp.Or(f.files.Flush(), failed)
}

// addBlob copies one blob from a donor, and updates the gaps. absent means that the donor does not have the blob.
func (f *Filler) addBlob(ctx context.Context, id compare.BlobID, open func(context.Context) (io.ReadCloser, error)) (absent bool, _ error) {
	blob, err := open(heal.ForCopy(ctx))
	if errtype.Is[*storage.NotFoundError](err) {
		return true, nil
	} else if err != nil {
		return false, err
	}
	defer blob.Close() // only read
	added, damaged, err := f.files.Add(ctx, id.OID, id.TID, spaceGuard{blob, f.dir})
	switch {
	case osfile.IsFull(err):
		err = fullError{err}
	case damaged:
		f.gaps[id] = Damaged
	case added:
		delete(f.gaps, id)
	}
	return false, err
}

// spaceGuard ends a blob with an error once its copy in dir takes the space that must remain for the server.
type spaceGuard struct {
	io.Reader
	dir string
}

func (g spaceGuard) Read(p []byte) (int, error) {
	if full := diskSpace(osfile.DiskSpace).require(g.dir, 0); full != nil {
		return 0, fullError{full}
	}
	return g.Reader.Read(p)
}

type fullError struct{ error }

func (e fullError) Unwrap() error { return e.error }

// IsFull reports whether a [Filler] has stopped to leave space for the server.
func IsFull(err error) bool { return errtype.Is[fullError](err) }
