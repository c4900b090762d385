package filestorage

import (
	"context"
	"fmt"
	"os"
	"slices"

	"github.com/zeoraid/raidstorage/internal/oidindex"
	"github.com/zeoraid/raidstorage/internal/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// checker reads the file twice. The first pass looks at the structure and learns
// where the current record of each object is, and which objects cannot be loaded. The
// second one reads the data, which may refer to objects that come later in the file.
type checker struct {
	*inspection
	index      *oidindex.Index // the current records
	pointers   *oidindex.Index // those of them that have no data of their own
	unloadable *oidindex.Index // objects that cannot be loaded, with a reason as their position
	saved      *oidindex.Index // of the index file; nil if there is none
	savedEnd   int64
	compared   bool // saved was compared with index
	blobs      *blobCheck
	temps      []string // temporary files beside the data file

	pickles pickleref.Scanner
	refs    []storage.OID
}

// Reasons in unloadable. 0 is for objects that are not there.
const (
	reasonUndone = iota + 1
	reasonBroken
)

// checkStructure is the first pass.
func (c *checker) checkStructure(ctx context.Context) error {
	for pos := int64(magicLen); pos < c.end; {
		if pos >= c.savedEnd {
			c.compareIndex(pos)
		}
		p, err := c.walker.next(ctx, pos)
		if err != nil {
			return err
		}
		switch {
		case !p.complete:
			c.report.LostBytes += p.next - p.pos
		case p.tail:
		default:
			c.report.Transactions++
			before := c.report.Findings
			if err := c.checkRecords(ctx, &p); err != nil {
				return err
			}
			if _, err := c.checksumMismatch(&p, before); err != nil {
				return err
			}
		}
		pos = p.next
		c.progress(0, pos)
	}
	c.compareIndex(c.end)
	return nil
}

// checkRecords checks the records of p and enters them into the index.
func (c *checker) checkRecords(ctx context.Context, p *segment) error {
	if p.status == statusUndone {
		return nil // all readers pass over it
	}
	pos, err := c.firstSpan(ctx, p)
	for err == nil && pos < p.end() {
		var it recordSpan
		if it, err = c.span(ctx, pos, p); err != nil {
			break
		}
		pos = it.next
		if it.garbage {
			c.report.LostBytes += it.next - it.pos
			continue
		}
		c.report.Records++
		c.blobs.use(it.recordHeader)
		err = c.checkPointers(&it, p)
		c.index.Set(it.oid, it.pos)
		switch {
		case it.size == 0:
			c.pointers.Set(it.oid, it.pos)
		case c.pointers.Len() > 0:
			c.pointers.Remove(it.oid)
		}
	}
	return err
}

// checkPointers checks where the record points.
func (c *checker) checkPointers(it *recordSpan, p *segment) error {
	if !it.badPrev {
		ok, err := c.validPrevious(it, p)
		if err != nil {
			return err
		}
		if !ok {
			c.reportSpan(it, p, kindPrevious, fmt.Sprintf("previous-record pointer is %d, expected %d",
				it.prev, c.index.Get(it.oid)))
		}
	}
	if it.back == 0 {
		return nil
	}
	_, bad, err := c.headerAt(it.back, it.oid, it.tid)
	if bad != "" {
		c.reportSpan(it, p, kindBack, fmt.Sprintf("back pointer to %d: %s", it.back, bad))
		it.badBack = true
	}
	return err
}

// validPrevious tells whether the pointer to the previous record is what a FileStorage
// writes: the object's last record, 0 where a pack wrote it. Several records of an
// object in one transaction may all point to the one before.
func (c *checker) validPrevious(it *recordSpan, p *segment) (bool, error) {
	cur := c.index.Get(it.oid)
	if it.prev == cur || it.prev == 0 && p.status == storage.StatusPacked {
		return true, nil
	}
	for cur > p.pos && it.prev < cur { // within the transaction
		rec, bad, err := c.headerAt(cur, it.oid, storage.MaxTID)
		if bad != "" || err != nil {
			return false, err
		}
		if cur = rec.prev; it.prev == cur {
			return true, nil
		}
	}
	return false, nil
}

// resolvePointers finds the objects that cannot be loaded: deleted ones, those whose
// creation was undone, and those whose data the pointers do not reach.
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
		case rec.size == 0:
			c.unloadable.Set(e.OID, reasonUndone)
		}
	}
	return nil
}

// current returns the record with the data of the record at e.
func (c *checker) current(ctx context.Context, e oidindex.Entry) (recordHeader, string, error) {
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
	silent := func(Finding) {} // the first pass has told what the walker finds
	for pos := int64(magicLen); pos < c.end; {
		c.found = silent
		p, err := c.walker.next(ctx, pos)
		if err != nil {
			return err
		}
		if p.complete && !p.tail && p.status != statusUndone {
			at, err := c.firstSpan(ctx, &p)
			for err == nil && at < p.end() {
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

// checkContent checks what a record holds: its own data, and, if it is current or may be
// a blob's, the data that it points to.
func (c *checker) checkContent(ctx context.Context, it *recordSpan, p *segment) error {
	current := c.index.Get(it.oid) == it.pos
	rec := it.recordHeader
	if it.size == 0 {
		if it.badBack || it.back == 0 || !current && c.opts.BlobFile == nil {
			return nil
		}
		var bad string
		var err error
		if rec, bad, err = c.dataOf(ctx, rec); bad != "" || err != nil || rec.size == 0 {
			return err
		}
	}
	if rec.size > maxInspectedData {
		return nil
	}
	err := c.load(rec, rec.size)
	if err != nil {
		return err
	}
	if !c.opts.Opaque && !pickleref.Encoded(c.data) {
		c.refs, err = c.pickles.References(c.refs[:0], c.data)
		switch {
		case err == nil && current:
			c.reportDangling(it, p)
		case err != nil && it.size > 0:
			c.reportSpan(it, p, kindPickle, err.Error())
		}
	}
	if c.opts.BlobFile != nil && pickleref.IsBlob(c.data) {
		if path := c.opts.BlobFile(it.oid, it.tid); path != "" {
			if _, err := os.Stat(path); err != nil {
				c.reportSpan(it, p, kindBlob, "blob file is missing: "+err.Error())
			}
		}
	}
	return nil
}

// maxInspectedData is the longest data that are looked at; pickleref reads no longer ones.
const maxInspectedData = 1 << 30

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
