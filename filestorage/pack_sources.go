package filestorage

import (
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
)

// sourceCache saves a pack the random read for each back pointer. A target precedes its pointer, so
// a pass over the log keeps the targets as it meets them. Those that do not fit are read on demand.
type sourceCache struct {
	r       *packReader
	earlier datafs.Window // reads on demand

	limit    int64                 // bytes of memory
	pointers []backPointer         // those before the pack time, in log order
	targets  map[int64]*heldSource // by position; nil until the pass meets the record
	held     int64                 // bytes of data in targets
}

type backPointer struct {
	oidindex.Entry
	back int64
}

type heldSource struct {
	datafs.RecordHeader
	data []byte
}

const (
	// The limit of a sourceCache is a constant plus an amount per object.
	sourceCacheBytes, sourceCachePerObject = 64 << 20, 4
	// sourceOverhead is the memory of a target apart from its data.
	sourceOverhead = 160
	// maxHeldSource is the size above which a record is worth a read of its own.
	maxHeldSource = 32 << 10
)

// note remembers rec, which is before the pack time, if it is a back pointer.
func (c *sourceCache) note(rec *datafs.RecordHeader) {
	if rec.Size == 0 && rec.Back != 0 && int64(len(c.pointers))*sourceOverhead < c.limit {
		c.pointers = append(c.pointers, backPointer{oidindex.Entry{OID: rec.OID, Pos: rec.Pos}, rec.Back})
	}
}

// want makes the next pass keep the record at pos. Half of the limit is reserved for data.
func (c *sourceCache) want(pos int64) {
	if _, known := c.targets[pos]; known || int64(len(c.targets))*sourceOverhead >= c.limit/2 {
		return
	}
	if c.targets == nil {
		c.targets = make(map[int64]*heldSource)
	}
	c.targets[pos] = nil
}

// begin prepares a pass. cur holds the records that were current at the pack time.
func (c *sourceCache) begin(cur *oidindex.Index) {
	for pos := range c.targets {
		c.targets[pos] = nil
	}
	c.held = 0
	for _, b := range slices.Backward(c.pointers) { // a target may be a back pointer itself
		if _, target := c.targets[b.Pos]; target || cur.Get(b.OID) == b.Pos {
			c.want(b.back)
		}
	}
}

// data returns the data of rec, or nil if the cache does not hold it.
func (c *sourceCache) data(rec *datafs.RecordHeader) []byte {
	if held := c.targets[rec.Pos]; held != nil {
		return held.data
	}
	return nil
}

// windowFor returns a window for reading the data of source. It leaves the sequential window in place.
func (c *sourceCache) windowFor(source *datafs.RecordHeader) *datafs.Window {
	if source.Pos >= c.r.w.Start() {
		return &c.r.w
	}
	c.earlier.End = c.r.end
	return &c.earlier
}

// dataSource follows back pointers to the record that holds the data. The size of the result is 0
// for a deletion.
func (c *sourceCache) dataSource(rec datafs.RecordHeader) (_ datafs.RecordHeader, err error) {
	for rec.Back != 0 && err == nil {
		rec, err = c.target(rec)
	}
	return rec, err
}

// target returns the record to which the back pointer of rec points.
func (c *sourceCache) target(rec datafs.RecordHeader) (next datafs.RecordHeader, err error) {
	if held := c.targets[rec.Back]; held != nil {
		next = held.RecordHeader
	} else if next, err = c.r.recordIn(c.r.f, rec.Back, rec.Pos); err != nil {
		return rec, err
	}
	if next.OID != rec.OID {
		return rec, c.r.s.corrupt(&datafs.Defect{
			Pos:    rec.Back,
			OID:    rec.OID,
			TID:    next.TID,
			Reason: "expected a record of this object, found a record of another object",
		})
	}
	return next, nil
}

// passRecords is like packReader.records, and keeps the targets of back pointers. If verifier is not nil, it
// also verifies their transactions.
func (c *sourceCache) passRecords(h datafs.TxnHeader, verifier *packVerifier, visit func(datafs.RecordHeader) error) error {
	if len(c.targets) == 0 {
		return c.r.records(h, visit)
	}
	return c.r.records(h, func(rec datafs.RecordHeader) error {
		if err := visit(rec); err != nil {
			return err
		}
		if _, wanted := c.targets[rec.Pos]; !wanted {
			return nil
		}
		held := &heldSource{RecordHeader: rec}
		c.targets[rec.Pos] = held
		if rec.Size > 0 && rec.Size <= maxHeldSource && c.held+rec.Size+int64(len(c.targets))*sourceOverhead <= c.limit {
			b, err := c.r.w.At(rec.Data(), int(rec.Size))
			if err != nil {
				return c.r.s.ioError("read", err)
			}
			held.data, c.held = slices.Clone(b), c.held+rec.Size
		}
		if verifier == nil {
			return nil
		}
		_, err := verifier.sourceDamaged(h.Pos) // the copy needs this, and the transaction is cached now
		return err
	})
}
