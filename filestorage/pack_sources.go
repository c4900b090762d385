package filestorage

import (
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
)

// sourceCache saves a pack the random read for each back pointer. A target precedes its pointer, so
// a pass over the log keeps the targets as it meets them. Those that do not fit are read on demand.
type sourceCache struct {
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

// passToPackTime calls visit for each transaction before the pack time that readers can see. visit
// must read the records with passRecords.
func (p *packer) passToPackTime(visit func(datafs.TxnHeader) error) error {
	p.sources.begin(p.cur)
	_, err := p.transactions(datafs.MagicLen, p.packPos, func(h datafs.TxnHeader) (bool, error) {
		if h.Status == datafs.StatusUndone {
			return true, nil
		}
		return true, visit(h)
	})
	return err
}

// passRecords is like records, and keeps the targets of back pointers.
func (p *packer) passRecords(h datafs.TxnHeader, visit func(datafs.RecordHeader) error) error {
	c := &p.sources
	if len(c.targets) == 0 {
		return p.records(h, visit)
	}
	return p.records(h, func(rec datafs.RecordHeader) error {
		if err := visit(rec); err != nil {
			return err
		}
		if _, wanted := c.targets[rec.Pos]; !wanted {
			return nil
		}
		held := &heldSource{RecordHeader: rec}
		c.targets[rec.Pos] = held
		if rec.Size > 0 && rec.Size <= maxHeldSource && c.held+rec.Size+int64(len(c.targets))*sourceOverhead <= c.limit {
			b, err := p.w.At(rec.Data(), int(rec.Size))
			if err != nil {
				return p.s.ioError("read", err)
			}
			held.data, c.held = slices.Clone(b), c.held+rec.Size
		}
		if p.out == nil || p.out.Closed() {
			return nil
		}
		_, err := p.sourceDamaged(h.Pos) // the copy needs this, and the transaction is cached now
		return err
	})
}
