package filestorage

import (
	"github.com/zeoraid/raidstorage/internal/format/checksum"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// readToPackTime indexes the records up to the pack time, and sets p.packPos.
func (p *packer) readToPackTime() error {
	p.rewind()
	p.cur, p.sources.pointers = oidindex.New(), nil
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
			return true, nil // invisible to readers; Python would resurrect it
		}
		return true, p.records(h, func(rec recordHeader) error {
			p.sources.note(&rec)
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
	h, bad, err := p.w.header(p.packPos)
	return h.status == storage.StatusPacked, p.s.readError(bad, err)
}

// readLater reads the transactions after the pack time, starting at pos. It adds the targets of
// their back pointers to p.kept and, with garbage collection, the objects that they refer to to
// p.marks.
func (p *packer) readLater(pos int64) error {
	var batch, targets []oidindex.Entry // records to trace after and before the pack time
	_, err := p.transactions(pos, p.end, func(h txnHeader) (bool, error) {
		if h.status == statusUndone {
			return true, nil
		}
		if err := p.requireChecksum(h); err != nil {
			return false, err
		}
		return true, p.records(h, func(rec recordHeader) error {
			if p.repeats(&rec) {
				p.kept[rec.back] += 0 // keep a position that is already known
				if p.repeated != nil {
					p.repeated[rec.oid] = true
				}
				if p.later != nil {
					p.later.repeats = append(p.later.repeats, oidindex.Entry{OID: rec.oid, Pos: rec.back})
				}
			}
			if rec.size == 0 && (rec.back == 0 || rec.back >= p.packPos) {
				return nil // no references, or those of another record after the pack time
			}
			if rec.size == 0 {
				p.sources.want(rec.back)
			}
			var err error
			switch {
			case p.marks == nil || p.decided:
			case rec.size == 0:
				if targets = append(targets, oidindex.Entry{OID: rec.oid, Pos: rec.back}); len(targets) == oidindex.MarkBatch {
					err, targets = p.trace(targets), targets[:0]
				}
			default:
				if batch = append(batch, oidindex.Entry{OID: rec.oid, Pos: rec.pos}); rec.pos-batch[0].Pos >= traceSpan {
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
func (p *packer) repeats(rec *recordHeader) bool {
	if rec.size != 0 || rec.back == 0 || rec.back >= p.packPos {
		return false
	}
	if p.decided && p.marks != nil && !p.marks.Has(rec.oid) {
		return false
	}
	return p.gc || p.cur != nil && p.cur.Get(rec.oid) == rec.back
}

// keeps reports whether rec, which is before the pack time, is copied.
func (p *packer) keeps(rec *recordHeader) bool {
	if p.cur.Get(rec.oid) == rec.pos && (p.marks == nil || p.marks.Has(rec.oid)) {
		return true
	}
	if len(p.kept) == 0 {
		return false
	}
	_, ok := p.kept[rec.pos]
	return ok
}

// Data that has changed on disk must not decide what is garbage (rule K8). The objects that it used
// to refer to would be dropped, in a mirror from the healthy replicas too.
//
// A pack that determines the garbage therefore verifies the checksums of all transactions, and
// fails at any mismatch. Verifying only the transactions that it traces would not suffice: if a
// record's oid is damaged, an older revision with other references appears to be current.
//
// A pack that is given the garbage copies damaged data unchanged. A wrong checksum stays wrong in
// the new file, so that the next pack does not trust the data.

// verifyChecksum returns a defect if the transaction h has a checksum that does not match. p.w is
// positioned at h and reads its records next.
func (p *packer) verifyChecksum(h txnHeader) (*defect, error) {
	_, hasSum, matches, err := p.checksumOf(h)
	if err != nil || !hasSum || matches {
		return nil, p.s.readError(nil, err)
	}
	return &defect{pos: h.pos, tid: h.tid, reason: "transaction checksum mismatch, so garbage cannot be identified safely. " +
		`If the disk has damaged it, run "zeoraid verify -repair". ` + rechecksumHint(p.s.path)}, nil
}

// checksumOf is window.verifyChecksum for the transaction at which p.w is. Unless the transaction is
// large, it verifies the very bytes that the pack then uses.
func (p *packer) checksumOf(h txnHeader) (found checksum.Footer, hasSum, matches bool, err error) {
	w := &p.w
	if length := h.next() - h.pos; length > int64(len(w.buf)) {
		w = p.checksumWindow()
	} else if _, err := w.at(h.pos, int(length)); err != nil { // buffer the whole transaction
		return found, false, false, err
	}
	return w.verifyChecksum(h)
}

// checksumWindow returns a window for verifying checksums without moving p.w.
func (p *packer) checksumWindow() *window {
	p.sums.r, p.sums.end = p.f, p.end
	return &p.sums
}

// recordMismatch records the first checksum mismatch up to the pack time, if this pack determines
// the garbage.
func (p *packer) recordMismatch(h txnHeader) (err error) {
	if p.gc && p.marks == nil && p.mismatch == nil {
		p.mismatch, err = p.verifyChecksum(h)
	}
	return err
}

// requireChecksum returns an error if the transaction h, which is after the pack time, fails its
// checksum and this pack determines the garbage.
func (p *packer) requireChecksum(h txnHeader) error {
	if p.marks == nil || p.decided {
		return nil
	}
	bad, err := p.verifyChecksum(h)
	if bad != nil {
		return p.s.corrupt(bad)
	}
	return err
}

// sourceDamaged reports whether the transaction at pos, the target of a back pointer, has changed
// on disk.
func (p *packer) sourceDamaged(pos int64) (bool, error) {
	if changed, known := p.damagedSources[pos]; known {
		return changed, nil
	}
	w := p.checksumWindow()
	h, bad, err := w.header(pos)
	changed := bad != nil
	if !changed && err == nil {
		var hasSum, matches bool
		_, hasSum, matches, err = w.verifyChecksum(h)
		changed = hasSum && !matches
	}
	if err != nil {
		return false, p.s.ioError("read", err)
	}
	if p.damagedSources == nil {
		p.damagedSources = make(map[int64]bool)
	}
	p.damagedSources[pos] = changed
	return changed, nil
}
