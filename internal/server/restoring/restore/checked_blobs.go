package restore

// A source in -from, such as a nightly cp, often has no checksums, and the restore would certify whatever has happened to
// its blobs. Each blob is therefore compared with the local backends' files that pass their sums (rule O16).

import (
	"context"
	"fmt"
	"io"
	"iter"
	"sync"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/replica/blobshape"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// ConvertedFlag declares that the blobs of the source differ from those of the mirror on purpose.
const ConvertedFlag = "converted-blobs"

// blobChooser decides between the blobs of a source and the checked files of the backends.
type blobChooser struct {
	source           *Source
	sums             *summedBlobs // of the source, or nil
	backends         []*summedBlobs
	convertedCommand string // the command that declares the blobs converted
	warn             func(string)
}

// newBlobChooser returns nil if the blobs of the chosen source are taken as they are.
func (p *Plan) newBlobChooser(ctx context.Context, m *Mirror, warn func(string)) *blobChooser {
	s := m.Chosen
	isFileOrServer := s.place.Kind == location.File || s.place.Kind == location.Server
	mayLackSums := isFileOrServer && s.Kind != Saved
	if !m.chosenByName || !mayLackSums || p.ConvertedBlobs {
		return nil
	}
	c := &blobChooser{source: s, convertedCommand: p.With("-"+ConvertedFlag, "-yes"), warn: warn}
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

// choose returns the backend that supplies the blob of rec, or nil for the source.
func (c *blobChooser) choose(ctx context.Context, rec storage.Record) (*summedBlobs, error) {
	checked, shape := c.findDecay(ctx, rec)
	switch {
	case checked == nil:
		return nil, nil
	case shape == blobshape.Flipped:
		return nil, c.refuse(rec, checked)
	}
	c.warn(fmt.Sprintf("%s is %s; restoring %s instead, which passes its checksum", c.describe(rec), shape, fileIn(checked.dir, rec)))
	return checked, nil
}

// refusingDecay yields the records of a backend that is restored in place, and a refusal at a decayed blob. The command
// cannot replace that blob file, because a server may use it. A blob that is only cut short passes, because the server
// keeps the longer file.
func (c *blobChooser) refusingDecay(ctx context.Context, records iter.Seq2[storage.Record, error]) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		for rec, err := range records {
			if err == nil && c.sums != nil && mayBeBlob(rec) {
				rec.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) { return c.sums.open(ctx, rec) }
				if checked, shape := c.findDecay(ctx, rec); checked != nil && shape != blobshape.Cut {
					err = c.refuse(rec, checked)
				}
			}
			if !yield(rec, err) {
				return
			}
		}
	}
}

func mayBeBlob(rec storage.Record) bool {
	return pickleref.IsBlob(rec.Data) || pickleref.MayBeEncodedBlob(rec.Data)
}

// findDecay returns a backend that has the intact file of the blob of rec, if the source's blob is a decayed form of that
// file. Otherwise it returns nil. It ignores what it cannot read, because a restore must work with failing disks, and the
// copy reports a failure of the source.
func (c *blobChooser) findDecay(ctx context.Context, rec storage.Record) (checked *summedBlobs, shape blobshape.Shape) {
	if c.sums.hasSums(ctx, rec) {
		return nil, ""
	}
	for _, backend := range c.backends {
		switch found := backend.compare(ctx, rec); {
		case found == blobshape.Equal:
			return nil, ""
		case found != "" && checked == nil:
			checked, shape = backend, found
		}
	}
	if shape == blobshape.Extended || shape == blobshape.Rewritten { // decay explains neither
		return nil, ""
	}
	return checked, shape
}

func (c *blobChooser) refuse(rec storage.Record, checked *summedBlobs) error {
	damaged := "the source's file"
	if dir := c.source.place.BlobDir; dir != "" {
		damaged = fileIn(dir, rec)
	}
	hint := fmt.Sprintf("if it is damaged, copy %s over %s, and repeat the command; if the blobs were converted on purpose, run: %s",
		fileIn(checked.dir, rec), damaged, c.convertedCommand)
	return location.Refuse(hint, "%s has no checksum, and differs from a backend's file that passes its checksum", c.describe(rec))
}

func (c *blobChooser) describe(rec storage.Record) string {
	return fmt.Sprintf("the blob of object %v, transaction %v in %v", rec.OID, rec.TID, c.source)
}

// fileIn returns the path of the blob of rec in dir.
func fileIn(dir string, rec storage.Record) string {
	file, _ := blobdir.Find([]string{dir}, rec.OID, rec.TID)
	return file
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

// compare returns the shape of the blob of rec relative to the file in b. It returns "" if the file in b does not pass its
// sums, or if either cannot be read.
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
