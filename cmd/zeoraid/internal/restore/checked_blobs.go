package restore

// A source from outside the mirror, such as a nightly cp, often has no checksums, and the restore would certify whatever
// has happened to its blobs. Each is therefore compared with the local backends' files that pass their sums (rule O16).

import (
	"context"
	"fmt"
	"io"
	"sync"

	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/examine"
	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/location"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/format/blobdir"
	"github.com/zeoraid/raidstorage/internal/mirror/blobshape"
	"github.com/zeoraid/raidstorage/storage"
)

// ConvertedFlag declares that the blobs of the source differ from those of the mirror on purpose.
const ConvertedFlag = "converted-blobs"

// blobChooser decides between the blobs of a source and the checked files of the backends.
type blobChooser struct {
	source   *Source
	sums     *summedBlobs // of the source, or nil
	backends []*summedBlobs
	declare  string // the command that declares the blobs converted
	warn     func(string)
}

// newBlobChooser returns nil if the blobs of the chosen source are taken as they are.
func (p *Plan) newBlobChooser(ctx context.Context, m *Mirror, warn func(string)) *blobChooser {
	s := m.Chosen
	mayLackSums := s.place.Kind == location.File || s.place.Kind == location.Server
	if s.Kind != Other || !mayLackSums || p.ConvertedBlobs {
		return nil
	}
	c := &blobChooser{source: s, declare: p.With("-"+ConvertedFlag, "-yes"), warn: warn}
	if s.place.Kind == location.File && s.place.BlobDir != "" {
		c.sums = openSummedBlobs(ctx, s.place)
	}
	for _, backend := range filter(m.Sources, (*Source).hasLocalBlobs) {
		if blobs := openSummedBlobs(ctx, backend.place); blobs != nil {
			c.backends = append(c.backends, blobs)
		}
	}
	return c
}

func (c *blobChooser) close() {
	c.sums.close()
	for _, backend := range c.backends {
		backend.close()
	}
}

// opener implements transfer.Job.ChooseBlob.
func (c *blobChooser) opener(rec storage.Record) func(context.Context) (io.ReadCloser, error) {
	var (
		once    sync.Once // a copy may open a blob twice
		checked *summedBlobs
		refusal error
	)
	return func(ctx context.Context) (io.ReadCloser, error) {
		once.Do(func() { checked, refusal = c.choose(ctx, rec) })
		switch {
		case refusal != nil:
			return nil, refusal
		case checked != nil:
			return checked.open(ctx, rec)
		}
		return rec.OpenBlob(ctx)
	}
}

// choose returns the backend that supplies the blob of rec, or nil for the source. It ignores what it cannot read, because
// a restore must work with failing disks, and the copy reports a failure of the source.
func (c *blobChooser) choose(ctx context.Context, rec storage.Record) (*summedBlobs, error) {
	if c.sums.hasSums(ctx, rec) {
		return nil, nil
	}
	var checked *summedBlobs
	var shape blobshape.Shape
	for _, backend := range c.backends {
		switch found := backend.compare(ctx, rec); {
		case found == blobshape.Equal && c.source.place.Kind == location.Server: // this saves a second download
			return backend, nil
		case found == blobshape.Equal:
			return nil, nil
		case found != "" && checked == nil:
			checked, shape = backend, found
		}
	}
	if checked == nil || shape == blobshape.Extended || shape == blobshape.Rewritten { // decay explains neither
		return nil, nil
	}
	file, _ := blobdir.Find([]string{checked.dir}, rec.OID, rec.TID)
	blob := fmt.Sprintf("the blob of object %v, transaction %v in %v", rec.OID, rec.TID, c.source)
	if shape != blobshape.Flipped {
		c.warn(fmt.Sprintf("%s is %s; restoring %s instead, which passes its checksum", blob, shape, file))
		return checked, nil
	}
	damaged := "the source's file"
	if dir := c.source.place.BlobDir; dir != "" {
		damaged, _ = blobdir.Find([]string{dir}, rec.OID, rec.TID)
	}
	hint := fmt.Sprintf("if it is damaged, copy %s over %s, and repeat the command; if the blobs were converted on purpose, run: %s",
		file, damaged, c.declare)
	return nil, location.Refuse(hint,
		"%s has no checksum, and differs from a backend's file of the same length that passes its checksum", blob)
}

// summedBlobs reads a blob directory and its sums. Its calls fail once its disk hangs.
type summedBlobs struct {
	dir   string
	disk  *diskguard.Guard
	files blobFiles
}

type blobFiles interface {
	HasSums(storage.OID, storage.TID) bool
	OpenBlob(context.Context, storage.OID, storage.TID) (io.ReadCloser, error)
	Close() error
}

// openSummedBlobs returns nil if the blobs of place cannot be read.
func openSummedBlobs(ctx context.Context, place location.Location) *summedBlobs {
	disk := diskguard.New(place.BlobDir)
	files, err := diskguard.Call(ctx, disk, examine.Timeout, func() (blobFiles, error) {
		return opening.Private[*filestorage.Storage]().OpenBlobFiles(ctx, place.Target, place.BlobDir)
	}, func(late blobFiles) { _ = late.Close() })
	if err != nil {
		return nil
	}
	return &summedBlobs{place.BlobDir, disk, files}
}

// close releases b, which may be nil.
func (b *summedBlobs) close() {
	if b != nil {
		_ = b.disk.Release(b.files.Close) // they were only read
	}
}

// hasSums reports whether b, which may be nil, has confirmed sums for the blob of rec.
func (b *summedBlobs) hasSums(ctx context.Context, rec storage.Record) bool {
	if b == nil {
		return false
	}
	has, _ := diskguard.Call(ctx, b.disk, examine.Timeout, func() (bool, error) { return b.files.HasSums(rec.OID, rec.TID), nil }, nil)
	return has
}

// open returns the blob of rec. A damaged one ends with an error.
func (b *summedBlobs) open(ctx context.Context, rec storage.Record) (io.ReadCloser, error) {
	blob, err := diskguard.Call(ctx, b.disk, examine.Timeout, func() (io.ReadCloser, error) {
		return b.files.OpenBlob(ctx, rec.OID, rec.TID)
	}, func(late io.ReadCloser) { _ = late.Close() })
	if err != nil {
		return nil, err
	}
	return b.disk.Reader(ctx, examine.Timeout, blob), nil
}

// compare returns the shape of the blob of rec relative to the file of b, or "" unless that passes its sums.
func (b *summedBlobs) compare(ctx context.Context, rec storage.Record) blobshape.Shape {
	if !b.hasSums(ctx, rec) {
		return ""
	}
	own, err := b.open(ctx, rec)
	if err != nil {
		return ""
	}
	defer own.Close() // only read
	other, err := rec.OpenBlob(ctx)
	if err != nil {
		return ""
	}
	defer other.Close() // only read
	shape, err := blobshape.Of(own, other)
	if err == nil {
		_, err = io.Copy(io.Discard, own) // damage shows only at its end
	}
	if err != nil {
		return ""
	}
	return shape
}
