package offline

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/indexsaver"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// Check implements filestorage.Check.
func (t Tools) Check(ctx context.Context, path string, opts Options) (report *Report, err error) {
	// Read the index before the file size, because an index saved later could extend beyond it.
	saved, savedEnd, indexErr := t.ReadIndex(path)
	var blobs *blobCheck
	if opts.BlobDir != "" {
		if blobs, err = listBlobs(ctx, path, opts); err != nil {
			return nil, err
		}
		opts.BlobFile = blobs.Path
	}
	in, err := t.inspect(path, opts)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, in.close()) }()
	if ok, err := in.checkMagic(); !ok {
		return &in.report, err
	}
	if err := in.useSums(ctx); err != nil {
		return &in.report, err
	}
	c := &checker{inspection: in, index: oidindex.New(), pointers: oidindex.New(), unloadable: oidindex.New(),
		saved: saved, savedEnd: savedEnd, blobs: blobs}
	if !opts.Live {
		if c.temps, err = dataTemps(path); err != nil {
			return &in.report, err
		}
		if blobs != nil {
			c.temps = append(c.temps, blobs.Temps...)
		}
	}
	switch {
	case errors.Is(indexErr, oidindex.ErrOldFormat):
		c.warn(Finding{
			Kind:   kindIndex,
			Offset: -1,
			Text:   "the index file is unusable, so the next open scans the whole data file: " + indexErr.Error(),
		})
	case errors.Is(indexErr, fs.ErrPermission), readers.IsLocal(indexErr):
		c.warn(Finding{Kind: kindIndex, Offset: -1, Text: "the index file was not checked: " + indexErr.Error()})
	case indexErr != nil:
		c.found(Finding{Kind: kindIndex, Offset: -1, Text: "the index file cannot be read: " + indexErr.Error()})
	}
	c.passes = 2
	if opts.Opaque && opts.BlobFile == nil {
		c.passes = 1
	}
	if err := c.checkStructure(ctx); err != nil {
		return &in.report, err
	}
	in.report.Objects = int64(c.index.Len())
	last := c.last
	if c.passes > 1 {
		if err := c.resolvePointers(ctx); err != nil {
			return &in.report, err
		}
		if err := c.checkContents(ctx); err != nil {
			return &in.report, err
		}
	}
	return &in.report, c.reportLeftovers(ctx, last)
}

// checker reads the file twice. The first pass checks the structure and finds each object's current
// record. The second pass checks the data, which may refer to objects later in the file.
type checker struct {
	*inspection
	index      *oidindex.Index // current records
	pointers   *oidindex.Index // current records without data of their own
	unloadable *oidindex.Index // objects that cannot be loaded; the position is a reason
	saved      *oidindex.Index // from the index file; nil if there is none
	savedEnd   int64
	compared   bool // whether saved has been compared with index
	blobs      *blobCheck
	temps      []string // temporary files next to the data file
}

// Reasons in checker.unloadable. Zero means that the object is not listed.
const (
	reasonUndone = iota + 1
	reasonBroken
)

// checkStructure is the first pass.
func (c *checker) checkStructure(ctx context.Context) error {
	for pos := int64(datafs.MagicLen); pos < c.end; {
		if pos >= c.savedEnd {
			c.compareIndex(pos)
		}
		p, err := c.next(ctx, pos)
		if err != nil {
			return err
		}
		switch {
		case !p.complete:
			c.report.LostBytes += p.next - p.Pos
		case p.tail:
		default:
			c.report.Transactions++
			before := c.report.Findings
			if err := c.checkRecords(ctx, &p); err != nil {
				return err
			}
			if _, err := c.checksumMismatch(ctx, &p, before); err != nil {
				return err
			}
		}
		pos = p.next
		c.progress(0, pos)
	}
	c.compareIndex(c.end)
	return nil
}

// checkRecords checks the records of p and adds them to the index.
func (c *checker) checkRecords(ctx context.Context, p *segment) error {
	if p.Status == datafs.StatusUndone {
		return nil // invisible to readers
	}
	pos, err := c.firstSpan(ctx, p)
	for err == nil && pos < p.End() {
		var it recordSpan
		if it, err = c.span(ctx, pos, p); err != nil {
			break
		}
		pos = it.next
		if it.garbage {
			c.report.LostBytes += it.next - it.Pos
			continue
		}
		c.report.Records++
		c.blobs.use(it.RecordHeader)
		err = c.checkPointers(&it, p)
		c.index.Set(it.OID, it.Pos)
		switch {
		case it.Size == 0:
			c.pointers.Set(it.OID, it.Pos)
		case c.pointers.Len() > 0:
			c.pointers.Remove(it.OID)
		}
	}
	return err
}

// checkPointers checks the record's previous-record pointer and back pointer.
func (c *checker) checkPointers(it *recordSpan, p *segment) error {
	if !it.badPrev {
		ok, err := c.validPrevious(it, p)
		if err != nil {
			return err
		}
		if !ok {
			c.reportSpan(it, p, kindPrevious, fmt.Sprintf("previous-record pointer is %d, expected %d",
				it.Prev, c.index.Get(it.OID)))
		}
	}
	if it.Back == 0 {
		return nil
	}
	_, bad, err := c.headerAt(it.Back, it.OID, it.TID)
	if bad != "" {
		c.reportSpan(it, p, kindBack, fmt.Sprintf("back pointer to %d: %s", it.Back, bad))
		it.badBack = true
	}
	return err
}

// validPrevious reports whether the previous-record pointer is one that a FileStorage writes: the
// object's last record, or 0 after a pack. If a transaction has several records of an object, all
// may point to the same earlier record.
func (c *checker) validPrevious(it *recordSpan, p *segment) (bool, error) {
	cur := c.index.Get(it.OID)
	if it.Prev == cur || it.Prev == 0 && p.Status == storage.StatusPacked {
		return true, nil
	}
	for cur > p.Pos && it.Prev < cur { // within the transaction
		rec, bad, err := c.headerAt(cur, it.OID, storage.MaxTID)
		if bad != "" || err != nil {
			return false, err
		}
		if cur = rec.Prev; it.Prev == cur {
			return true, nil
		}
	}
	return false, nil
}

// resolvePointers finds the objects that cannot be loaded, because they were deleted, their
// creation was undone, or their back pointers are broken.
func (c *checker) resolvePointers(ctx context.Context) error {
	c.pointers.Sort()
	for e := range c.pointers.From(0) {
		rec, bad, err := c.current(ctx, e)
		if err != nil {
			return err
		}
		switch {
		case bad != "":
			c.unloadable.Set(e.OID, reasonBroken)
		case rec.Size == 0:
			c.unloadable.Set(e.OID, reasonUndone)
		}
	}
	return nil
}

// current returns the record that holds the data of the record at e.
func (c *checker) current(ctx context.Context, e oidindex.Entry) (datafs.RecordHeader, string, error) {
	rec, bad, err := c.headerAt(e.Pos, e.OID, storage.MaxTID)
	if bad != "" || err != nil {
		return rec, bad, err
	}
	return c.dataOf(ctx, rec)
}

// checkContents is the second pass.
func (c *checker) checkContents(ctx context.Context) error {
	c.last = 0
	emit := c.found
	silent := func(Finding) {} // the first pass has reported the walker's findings
	for pos := int64(datafs.MagicLen); pos < c.end; {
		c.found = silent
		p, err := c.next(ctx, pos)
		if err != nil {
			return err
		}
		if p.complete && !p.tail && p.Status != datafs.StatusUndone {
			at, err := c.firstSpan(ctx, &p)
			for err == nil && at < p.End() {
				var it recordSpan
				c.found = silent
				if it, err = c.span(ctx, at, &p); err == nil && !it.garbage {
					c.found = emit
					err = c.checkContent(ctx, &it, &p)
				}
				at = it.next
			}
			if err != nil {
				return err
			}
		}
		pos = p.next
		c.progress(1, pos)
	}
	c.found = emit
	return nil
}

// checkContent checks a record's data. It follows a back pointer only if the record is current or
// may belong to a blob.
func (c *checker) checkContent(ctx context.Context, it *recordSpan, p *segment) error {
	current := c.index.Get(it.OID) == it.Pos
	rec := it.RecordHeader
	if it.Size == 0 {
		if it.badBack || it.Back == 0 || !current && c.opts.BlobFile == nil {
			return nil
		}
		var bad string
		var err error
		if rec, bad, err = c.dataOf(ctx, rec); bad != "" || err != nil || rec.Size == 0 {
			return err
		}
	}
	if rec.Size > datafs.MaxInspectedData || c.sectors.isBad(rec.Pos, rec.Next()) {
		return nil
	}
	err := c.load(rec, rec.Size)
	if err != nil {
		return err
	}
	if !c.opts.Opaque && !pickleref.Encoded(c.data) {
		c.refs, err = c.pickles.References(c.refs[:0], c.data)
		switch {
		case err == nil && current:
			c.reportDangling(it, p)
		case err != nil && it.Size > 0:
			c.reportSpan(it, p, kindPickle, err.Error())
		}
	}
	if files := blobstore.Locator(c.opts.BlobFile); files != nil && files.Needs(it.OID, it.TID, c.data) {
		if err := files.Stat(it.OID, it.TID); err != nil {
			c.reportSpan(it, p, kindBlob, "blob file is missing: "+err.Error())
		} else {
			return c.checkBlobSums(ctx, it, p)
		}
	}
	return nil
}

// checkBlobSums reads the record's blob, if that has sums.
func (c *checker) checkBlobSums(ctx context.Context, it *recordSpan, p *segment) error {
	switch damaged, err := c.blobFiles.IsDamaged(ctx, blobstore.Name{OID: it.OID, TID: it.TID}); {
	case ctx.Err() != nil:
		return ctx.Err()
	case damaged:
		c.reportSpan(it, p, kindBlob, "blob file "+c.opts.BlobFile(it.OID, it.TID)+" fails its checksum")
	case err != nil:
		c.warn(Finding{
			Kind:   kindBlob,
			Offset: it.Pos,
			TID:    it.TID,
			OID:    it.OID,
			Object: true,
			Text:   "blob file was not checked: " + err.Error(),
		})
	}
	return nil
}

// reportDangling reports the references in c.refs to objects that cannot be loaded.
func (c *checker) reportDangling(it *recordSpan, p *segment) {
	slices.Sort(c.refs)
	for _, ref := range slices.Compact(c.refs) {
		text := ""
		switch {
		case c.index.Get(ref) == 0:
			text = "does not exist"
		case c.unloadable.Get(ref) == reasonUndone:
			text = "was deleted or had its creation undone"
		case c.unloadable.Get(ref) == reasonBroken:
			text = "cannot be loaded"
		default:
			continue
		}
		c.reportSpan(it, p, kindDangling, fmt.Sprintf("refers to object %v, which %s", ref, text))
	}
}

// maxIndexFindings bounds the number of wrong index entries that are reported individually. If the
// index belongs to another file, all entries may be wrong.
const maxIndexFindings = 100

// compareIndex compares the index file with the index of the transactions before pos. Only the
// first call has an effect.
func (c *checker) compareIndex(pos int64) {
	if c.saved == nil || c.compared {
		return
	}
	c.compared = true
	found := func(oid storage.OID, at int64, text string) {
		c.found(Finding{Kind: kindIndex, Offset: at, OID: oid, Object: true, Text: text})
	}
	if pos != c.savedEnd {
		c.found(Finding{
			Kind:   kindIndex,
			Offset: c.savedEnd,
			Text:   fmt.Sprintf("the index file ends at offset %d, which is not a transaction boundary", c.savedEnd),
		})
		if pos < c.savedEnd {
			c.saved = nil
			return // the index belongs to a longer file
		}
	}
	n := 0
	c.saved.Sort()
	for e := range c.saved.From(0) {
		if at := c.index.Get(e.OID); at != e.Pos {
			if n++; n <= maxIndexFindings {
				found(e.OID, at, fmt.Sprintf("the index file has the object at offset %d, but its current record is at offset %d", e.Pos, at))
			}
		}
	}
	c.index.Sort()
	for e := range c.index.From(0) {
		if c.saved.Get(e.OID) == 0 {
			if n++; n <= maxIndexFindings {
				found(e.OID, e.Pos, "the object is missing from the index file")
			}
		}
	}
	if n > maxIndexFindings {
		c.found(Finding{Kind: kindIndex, Offset: -1, Text: fmt.Sprintf("the index file is wrong for %d more objects", n-maxIndexFindings)})
	}
	c.saved = nil // release the memory
}

// blobCheck finds orphaned files in a blob directory. A crash leaves a few harmless ones (see
// blobstore), but many or old orphans may indicate a problem. The directory is listed before the log
// is read, so that the blobs of later transactions are not mistaken for orphans.
type blobCheck struct {
	*blobstore.Listing
	used   []bool    // by index in Names
	opened time.Time // see blobstore.LiveEnd
}

// listBlobs lists the blob directory of the data file at path. With opts.Live, temporary files may be in use and are
// ignored.
func listBlobs(ctx context.Context, path string, opts Options) (*blobCheck, error) {
	opened := logfile.LockedSince(path) // first, because a later writer may finish what it finds
	listing, err := blobstore.List(ctx, opts.BlobDir, opts.Live)
	if err != nil {
		return nil, err
	}
	return &blobCheck{listing, make([]bool, len(listing.Names)), opened}, nil
}

// dataTemps returns the temporary files of a pack or an index save that exist next to the data file
// at path.
func dataTemps(path string) (paths []string, err error) {
	for _, suffix := range []string{logfile.ReplacementSuffix, indexsaver.StagedSuffix, indexsaver.TempSuffix, indexsaver.SumsStagedSuffix, indexsaver.SumsTempSuffix, indexsaver.SumsAloneSuffix} {
		switch _, err := os.Lstat(path + suffix); {
		case err == nil:
			paths = append(paths, path+suffix)
		case !errors.Is(err, fs.ErrNotExist):
			return nil, err
		}
	}
	return paths, nil
}

// use marks the blob of rec as used, unless rec is a deletion.
func (b *blobCheck) use(rec datafs.RecordHeader) {
	if b != nil && (rec.Size > 0 || rec.Back != 0) {
		blobstore.Mark(b.Names, b.used, blobstore.Name{OID: rec.OID, TID: rec.TID})
	}
}

// reportLeftovers warns about temporary and orphaned files. last is the log's last tid.
func (c *checker) reportLeftovers(ctx context.Context, last storage.TID) error {
	for _, path := range c.temps {
		c.warn(Finding{Kind: kindTemporary, Offset: -1, Text: "leftover temporary file: " + path})
	}
	b := c.blobs
	if b == nil {
		return nil
	}
	reason := "no record with data exists for this oid and tid"
	if c.report.LostBytes > 0 {
		reason += "; the record may be in the damaged part of the file"
	}
	end := blobstore.LiveEnd{Last: storage.MaxTID}
	if c.opts.Live {
		end = blobstore.LiveEnd{Last: last, Opened: b.opened}
	}
	for i, name := range b.Names {
		if err := ctx.Err(); err != nil {
			return err
		}
		if b.used[i] || !b.Path.IsOrphan(name, end) {
			continue
		}
		c.warn(Finding{Kind: kindOrphan, Offset: -1, OID: name.OID, Object: true, TID: name.TID,
			Text: fmt.Sprintf("orphaned blob file %s: %s", b.Path(name.OID, name.TID), reason)})
	}
	return nil
}
