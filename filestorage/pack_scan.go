package filestorage

import (
	"github.com/zeoraid/raidstorage/internal/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// readToPackTime reads the headers of all that is not later than the pack time.
func (p *packer) readToPackTime() error {
	p.rewind()
	p.cur = oidindex.New()
	end, err := p.endOfPackTime()
	if err != nil {
		return err
	}
	rises := p.src.order.Load() == nil
	p.packPos, err = p.transactions(magicLen, end, func(h txnHeader) (bool, error) {
		if rises && h.tid > p.through {
			return false, nil
		}
		if err := p.recordMismatch(h); err != nil {
			return false, err
		}
		p.unpacked = p.unpacked || h.status != storage.StatusPacked
		if h.status == statusUndone {
			return true, nil // no reader sees it; Python would bring it back
		}
		return true, p.records(h, func(rec recordHeader) error {
			if rec.size != 0 || rec.back != 0 {
				p.cur.Set(rec.oid, rec.pos)
			} else {
				p.cur.Remove(rec.oid)
			}
			return nil
		})
	})
	return err
}

// endOfPackTime returns the end of what must be read to find the pack time. Where the tids
// step back that is the end of the last transaction that is not later: those before it were
// committed earlier, whatever their tids say, and one with a tid from the future does not keep
// all that follow it from being packed.
func (p *packer) endOfPackTime() (int64, error) {
	if p.src.order.Load() == nil {
		return p.end, nil
	}
	end := int64(magicLen)
	_, err := p.transactions(magicLen, p.end, func(h txnHeader) (bool, error) {
		if h.tid <= p.through {
			end = h.next()
		}
		return true, nil
	})
	p.rewind()
	return end, err
}

// redundant tells whether all before packPos is packed and what follows too, or
// nothing follows: by the same rule as Python's buildPackIndex.
func (p *packer) redundant() (bool, error) {
	if p.packPos == p.end {
		return !p.unpacked, nil
	}
	return p.packedLater()
}

// packedLater tells whether the log was packed to a later time.
func (p *packer) packedLater() (bool, error) {
	if p.unpacked || p.packPos == p.end {
		return false, nil
	}
	h, bad, err := p.w.header(p.packPos)
	return h.status == storage.StatusPacked, p.s.readError(bad, err)
}

// readLater reads what was written after the pack time, from pos on: which earlier
// records it repeats and, with gc, what it refers to. In the end p.kept and p.marks
// have the roots of what must stay.
func (p *packer) readLater(pos int64) error {
	var batch []oidindex.Entry
	_, err := p.transactions(pos, p.end, func(h txnHeader) (bool, error) {
		if h.status == statusUndone {
			return true, nil
		}
		if err := p.requireChecksum(h); err != nil {
			return false, err
		}
		return true, p.records(h, func(rec recordHeader) error {
			if p.repeats(rec) {
				p.kept[rec.back] += 0 // its place may be known already
				if p.repeated != nil {
					p.repeated[rec.oid] = true
				}
				if p.later != nil {
					p.later.repeats = append(p.later.repeats, oidindex.Entry{OID: rec.oid, Pos: rec.back})
				}
			}
			if p.marks == nil || p.decided || rec.size == 0 && (rec.back == 0 || rec.back >= p.packPos) {
				return nil // has no references, or has those of a later record
			}
			batch = append(batch, oidindex.Entry{OID: rec.oid, Pos: rec.pos})
			if len(batch) < oidindex.MarkBatch {
				return nil
			}
			err := p.trace(batch)
			batch = batch[:0]
			return err
		})
	})
	if err != nil || p.marks == nil || p.decided {
		return err
	}
	return p.trace(batch)
}

// repeats tells whether rec, after the pack time, points to a record before it that
// stays: Python keeps all of those if it collects garbage, else those only that
// were current.
func (p *packer) repeats(rec recordHeader) bool {
	if rec.size != 0 || rec.back == 0 || rec.back >= p.packPos {
		return false
	}
	if p.decided && p.marks != nil && !p.marks.Has(rec.oid) {
		return false
	}
	return p.gc || p.cur != nil && p.cur.Get(rec.oid) == rec.back
}

// keeps tells whether rec, before the pack time, is copied.
func (p *packer) keeps(rec recordHeader) bool {
	if p.cur.Get(rec.oid) == rec.pos && (p.marks == nil || p.marks.Has(rec.oid)) {
		return true
	}
	if len(p.kept) == 0 {
		return false
	}
	_, ok := p.kept[rec.pos]
	return ok
}
