package filestorage

import (
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// readToPackTime indexes the records up to the pack time, and sets p.packPos.
func (p *packer) readToPackTime() error {
	if p.usePrescan() {
		return nil
	}
	return p.scanToPackTime()
}

func (p *packer) scanToPackTime() error {
	p.w.Rewind()
	p.cur, p.sources.pointers = oidindex.New(), nil
	end, err := p.endOfPackTime()
	if err != nil {
		return err
	}
	rises := p.src.order.Load() == nil
	p.packPos, err = p.transactions(datafs.MagicLen, end, func(h datafs.TxnHeader) (bool, error) {
		if rises && h.TID > p.through {
			return false, nil
		}
		damaged, err := p.checkEarlier(h)
		if err != nil {
			return false, err
		}
		p.unpacked = p.unpacked || h.Status != storage.StatusPacked
		if h.Status == datafs.StatusUndone {
			return true, p.checkUndone(h) // invisible to readers; Python would resurrect it
		}
		return true, p.records(h, func(rec datafs.RecordHeader) error {
			if p.summer != nil {
				if err := p.sumRecord(&rec); err != nil {
					return err
				}
			}
			p.sources.note(&rec)
			if damaged {
				p.retain(&rec)
			}
			if rec.Size != 0 || rec.Back != 0 {
				p.cur.Set(rec.OID, rec.Pos)
				return nil
			}
			if p.cur.Remove(rec.OID); p.retained[rec.OID] {
				p.retain(&rec) // without its deletion, the object would return
			}
			return nil
		})
	})
	return err
}

// endOfPackTime returns how far the log must be read to find the pack time. If tids are out of
// order, this is the end of the last transaction that is not after the pack time. Transactions
// before it were committed earlier, whatever their tids, so one tid from the future does not keep
// all later transactions from being packed.
func (p *packer) endOfPackTime() (int64, error) {
	if err := p.s.requireOrder(p.ctx); err != nil {
		return 0, err
	}
	if p.src.order.Load() == nil {
		return p.end, nil
	}
	end := int64(datafs.MagicLen)
	_, err := p.transactions(datafs.MagicLen, p.end, func(h datafs.TxnHeader) (bool, error) {
		if h.TID <= p.through {
			end = h.Next()
		}
		return true, nil
	})
	p.w.Rewind()
	return end, err
}

// redundant reports whether everything before packPos is packed, and what follows is packed too or
// empty. Python's buildPackIndex uses the same rule.
func (p *packer) redundant() (bool, error) {
	if p.packPos == p.end {
		return !p.unpacked, nil
	}
	return p.packedLater()
}

// packedLater reports whether the log was already packed to a later time.
func (p *packer) packedLater() (bool, error) {
	if p.unpacked || p.packPos == p.end {
		return false, nil
	}
	h, bad, err := p.w.Header(p.packPos)
	return h.Status == storage.StatusPacked, p.s.readError(bad, err)
}

// readLater reads the transactions after the pack time, starting at pos. It adds the targets of
// their back pointers to p.kept and, with garbage collection, the objects that they refer to to
// p.marks.
func (p *packer) readLater(pos int64) error {
	var batch, targets []oidindex.Entry // records to trace after and before the pack time
	_, err := p.transactions(pos, p.end, func(h datafs.TxnHeader) (bool, error) {
		if h.Status == datafs.StatusUndone {
			return true, p.checkUndone(h)
		}
		if len(batch) > 0 && !p.w.Holds(h.Pos, h.Next()) { // the check moves the window
			if err := p.trace(batch); err != nil {
				return false, err
			}
			batch = batch[:0]
		}
		if err := p.checkLater(h); err != nil {
			return false, err
		}
		return true, p.records(h, func(rec datafs.RecordHeader) error {
			if p.repeats(&rec) {
				p.kept[rec.Back] += 0 // keep a position that is already known
				if p.repeated != nil {
					p.repeated[rec.OID] = true
				}
				if p.later != nil {
					p.later.repeats = append(p.later.repeats, oidindex.Entry{OID: rec.OID, Pos: rec.Back})
				}
			}
			if rec.Size == 0 && (rec.Back == 0 || rec.Back >= p.packPos) {
				return nil // no references, or those of another record after the pack time
			}
			if rec.Size == 0 {
				p.sources.want(rec.Back)
			}
			var err error
			switch {
			case p.marks == nil || p.decided:
			case rec.Size == 0:
				if targets = append(targets, oidindex.Entry{OID: rec.OID, Pos: rec.Back}); len(targets) == oidindex.MarkBatch {
					err, targets = p.trace(targets), targets[:0]
				}
			default:
				if batch = append(batch, oidindex.Entry{OID: rec.OID, Pos: rec.Pos}); !p.staysInWindow(&rec) || rec.Pos-batch[0].Pos >= traceSpan {
					err, batch = p.trace(batch), batch[:0]
				}
			}
			return err
		})
	})
	if err != nil || p.marks == nil || p.decided {
		return err
	}
	return p.trace(append(targets, batch...))
}

// repeats reports whether rec, which is after the pack time, points back to a retained record
// before it. With garbage collection Python keeps all such targets, and otherwise only current
// ones.
func (p *packer) repeats(rec *datafs.RecordHeader) bool {
	if rec.Size != 0 || rec.Back == 0 || rec.Back >= p.packPos {
		return false
	}
	if p.decided && p.marks != nil && !p.marks.Has(rec.OID) {
		return false
	}
	return p.gc || p.cur != nil && p.cur.Get(rec.OID) == rec.Back
}

// keeps reports whether rec, which is before the pack time, is copied.
func (p *packer) keeps(rec *datafs.RecordHeader) bool {
	return p.isLive(rec) || p.isKept(rec)
}

// isLive reports whether rec was current at the pack time, and is not garbage.
func (p *packer) isLive(rec *datafs.RecordHeader) bool {
	return p.cur.Get(rec.OID) == rec.Pos && (p.marks == nil || p.marks.Has(rec.OID))
}

// isKept reports whether rec is in p.kept.
func (p *packer) isKept(rec *datafs.RecordHeader) bool {
	if len(p.kept) == 0 {
		return false
	}
	_, ok := p.kept[rec.Pos]
	return ok
}
