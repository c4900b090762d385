package filestorage

import (
	"cmp"
	"errors"
	"runtime"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/oidindex"
	"github.com/zeoraid/raidstorage/internal/osfile"
	"github.com/zeoraid/raidstorage/internal/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// readToPackTime indexes the records up to the pack time, and sets p.packPos.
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
			return true, nil // invisible to readers; Python would resurrect it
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

// endOfPackTime returns how far the log must be read to find the pack time. If tids are out of
// order, this is the end of the last transaction that is not after the pack time. Transactions
// before it were committed earlier, whatever their tids, so one tid from the future does not keep
// all later transactions from being packed.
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
				p.kept[rec.back] += 0 // keep a position that is already known
				if p.repeated != nil {
					p.repeated[rec.oid] = true
				}
				if p.later != nil {
					p.later.repeats = append(p.later.repeats, oidindex.Entry{OID: rec.oid, Pos: rec.back})
				}
			}
			if p.marks == nil || p.decided || rec.size == 0 && (rec.back == 0 || rec.back >= p.packPos) {
				return nil // no references, or those of another record after the pack time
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

// repeats reports whether rec, which is after the pack time, points back to a retained record
// before it. With garbage collection Python keeps all such targets, and otherwise only current
// ones.
func (p *packer) repeats(rec recordHeader) bool {
	if rec.size != 0 || rec.back == 0 || rec.back >= p.packPos {
		return false
	}
	if p.decided && p.marks != nil && !p.marks.Has(rec.oid) {
		return false
	}
	return p.gc || p.cur != nil && p.cur.Get(rec.oid) == rec.back
}

// keeps reports whether rec, which is before the pack time, is copied.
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
	w := &p.w
	if length := h.next() - h.pos; length > int64(len(w.buf)) {
		w = p.checksumWindow()
	} else if _, err := w.at(h.pos, int(length)); err != nil { // buffer the whole transaction
		return nil, p.s.ioError("read", err)
	}
	_, hasSum, matches, err := w.verifyChecksum(h)
	if err != nil || !hasSum || matches {
		return nil, p.s.readError(nil, err)
	}
	return &defect{pos: h.pos, tid: h.tid, reason: "transaction checksum mismatch, so garbage cannot be identified safely. " +
		`If the disk has damaged it, run "zeoraid verify -repair". ` + rechecksumHint(p.s.path)}, nil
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

// tracer follows references on behalf of one goroutine.
type tracer struct {
	*oidindex.Marker
	p *packer

	scan pickleref.Scanner
	refs []storage.OID
	buf  []byte // holds a range of the file
	long []byte // holds a record that does not fit in buf
}

// markReachable follows references until all reachable objects are marked.
func (p *packer) markReachable() error {
	batch := make([]oidindex.Entry, 0, oidindex.MarkBatch)
	for {
		batch = p.marks.Next(batch[:0], p.cur)
		if len(batch) == 0 {
			if !p.marks.Pending() {
				return nil
			}
			continue
		}
		if err := p.trace(batch); err != nil {
			return err
		}
		p.report(int64(len(batch)) * (p.end / int64(max(1, p.cur.Len()))))
	}
}

// trace marks the objects that the records in batch refer to. It sorts batch by position, so that
// the file is read in long ranges, and uses several goroutines.
func (p *packer) trace(batch []oidindex.Entry) error {
	const worthwhile = 512 // records that justify another goroutine
	slices.SortFunc(batch, func(a, b oidindex.Entry) int { return cmp.Compare(a.Pos, b.Pos) })
	n := max(1, min(runtime.GOMAXPROCS(0), maxTracers, len(batch)/worthwhile))
	for len(p.tracers) < n {
		p.tracers = append(p.tracers, &tracer{Marker: p.marks.Marker(), p: p})
	}
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		part := batch[i*len(batch)/n : (i+1)*len(batch)/n]
		work := func() { errs[i] = p.tracers[i].trace(part) }
		if i == n-1 {
			work()
		} else {
			wg.Go(work)
		}
	}
	wg.Wait()
	for _, v := range p.tracers[:n] {
		p.marks.Merge(v.Marker)
	}
	return errors.Join(errs...)
}

const (
	maxTracers = 8
	// recordGuess is the number of bytes read for a record of unknown length.
	recordGuess = 4 << 10
	// maxGap is the largest gap that is read instead of issuing another system call.
	maxGap = 16 << 10
)

// trace marks the objects that the records in batch refer to. batch is sorted by position.
func (v *tracer) trace(batch []oidindex.Entry) error {
	if v.buf == nil {
		v.buf = make([]byte, packBuffer)
	}
	for len(batch) > 0 {
		if err := v.p.interrupted(); err != nil {
			return err
		}
		start, end, n := batch[0].Pos, batch[0].Pos, 0
		for n < len(batch) && batch[n].Pos-end <= maxGap && batch[n].Pos+recordGuess-start <= packBuffer {
			end = batch[n].Pos + recordGuess
			n++
		}
		b := v.buf[:min(end, v.p.end)-start]
		if err := osfile.ReadFull(v.p.f, b, start); err != nil {
			return v.p.s.ioError("read", err)
		}
		for _, e := range batch[:n] {
			if err := v.references(e, b[e.Pos-start:]); err != nil {
				return err
			}
		}
		batch = batch[n:]
	}
	return nil
}

// references marks the objects that the record at e refers to. b holds the start of the record.
func (v *tracer) references(e oidindex.Entry, b []byte) error {
	rec, bad := parseRecordHeader(b, e.Pos, v.p.end)
	if bad == nil && rec.oid != e.OID {
		bad = &defect{pos: e.Pos, oid: e.OID, tid: rec.tid, reason: "expected a record of this object, found a record of another object"}
	}
	if bad != nil {
		return v.p.s.corrupt(bad)
	}
	source, err := v.p.dataSource(rec)
	if err != nil || source.size == 0 {
		return err
	}
	var data []byte
	if source.pos == rec.pos && int64(len(b)) >= recordHeaderLen+rec.size {
		data = b[recordHeaderLen:][:rec.size]
	} else if data, err = v.read(source); err != nil {
		return v.p.s.ioError("read", err)
	}
	v.refs, err = v.scan.References(v.refs[:0], data)
	if pickleref.Encoded(data) || err != nil && pickleref.Opaque(data) {
		return &pickleref.OpaqueError{Cause: storage.CorruptError{Storage: v.p.s.path, Offset: e.Pos, OID: rec.oid, TID: rec.tid, Reason: "the record is not a pickle"}}
	}
	if err != nil {
		return v.p.s.corrupt(&defect{pos: e.Pos, oid: rec.oid, tid: rec.tid, reason: "cannot read the record's references: " + err.Error()})
	}
	for _, oid := range v.refs {
		v.Mark(oid)
	}
	return nil
}

// read reads the data of a record that is not in v.buf. The result is valid until the next call.
func (v *tracer) read(rec recordHeader) ([]byte, error) {
	const keep = 1 << 20 // longer buffers are not retained
	b := v.long
	if int64(cap(b)) < rec.size {
		b = make([]byte, rec.size)
		if rec.size <= keep {
			v.long = b
		}
	}
	b = b[:rec.size]
	return b, osfile.ReadFull(v.p.f, b, rec.data())
}
