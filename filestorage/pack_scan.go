package filestorage

import (
	"cmp"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/oidindex"
	"github.com/zeoraid/raidstorage/internal/osfile"
	"github.com/zeoraid/raidstorage/internal/pickleref"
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

// What has changed on the disk since it was written must not decide what is garbage: the objects
// that it referred to would go, in a mirror from the sound copies, too. The checksum of a transaction
// (checksum.go) tells (rule K8).
//
// Who finds the garbage looks at the checksums of all transactions, not only of those whose references
// it follows: where a record has lost its object id an older revision, with other references, seems
// to be the current one. One that is wrong keeps it from finding any.
//
// Who is told what is garbage copies what has changed as it is. A checksum that was wrong is wrong in the
// new file, too, else the next pack might go by it.

// verifyChecksum returns what is wrong with the transaction h, nil if its checksum is right or it has none.
// p.w is at h, and reads its records next.
func (p *packer) verifyChecksum(h txnHeader) (*defect, error) {
	w := &p.w
	if length := h.next() - h.pos; length > int64(len(w.buf)) {
		w = p.checksumWindow()
	} else if _, err := w.at(h.pos, int(length)); err != nil { // all of it at once
		return nil, p.s.ioError("read", err)
	}
	_, hasSum, right, err := w.verifyChecksum(h)
	if err != nil || !hasSum || right {
		return nil, p.s.readError(nil, err)
	}
	return &defect{pos: h.pos, tid: h.tid, reason: "transaction checksum mismatch, so garbage cannot be identified safely. " +
		`If the disk has damaged it, run "zeoraid verify -repair". ` + rechecksumHint(p.s.path)}, nil
}

// checksumWindow returns the window for the checksums of what is not read from front to back.
func (p *packer) checksumWindow() *window {
	p.sums.r, p.sums.end = p.f, p.end
	return &p.sums
}

// recordMismatch notes the first transaction up to the pack time that has changed, if there is garbage to be found.
func (p *packer) recordMismatch(h txnHeader) (err error) {
	if p.gc && p.marks == nil && p.mismatch == nil {
		p.mismatch, err = p.verifyChecksum(h)
	}
	return err
}

// requireChecksum returns an error if the transaction h, after the pack time, has changed and is to tell what
// is garbage.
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

// sourceDamaged tells whether the transaction at pos, whose data another one repeats, has changed.
func (p *packer) sourceDamaged(pos int64) (bool, error) {
	if changed, known := p.damagedSources[pos]; known {
		return changed, nil
	}
	w := p.checksumWindow()
	h, bad, err := w.header(pos)
	changed := bad != nil
	if !changed && err == nil {
		var hasSum, right bool
		_, hasSum, right, err = w.verifyChecksum(h)
		changed = hasSum && !right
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

// tracer follows references for one goroutine.
type tracer struct {
	*oidindex.Marker
	p *packer

	scan pickleref.Scanner
	refs []storage.OID
	buf  []byte // of a stretch of the file
	long []byte // of a record that exceeds it
}

// markReachable follows references until there are no more.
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
	}
}

// trace marks what the records at the places of batch refer to. It puts batch in
// the order of the file, which is read in long stretches, on all processors.
func (p *packer) trace(batch []oidindex.Entry) error {
	const worthwhile = 512 // records for a goroutine of their own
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
	// recordGuess is how much is read of a record whose length is not known yet.
	recordGuess = 4 << 10
	// maxGap is what is read for nothing rather than by another call.
	maxGap = 16 << 10
)

// trace marks what the records refer to; they are in the order of the file.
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

// references marks what the record at e, which begins with b, refers to.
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
	if pickleref.Encoded(data) {
		return &encodedError{storage.CorruptError{Storage: v.p.s.path, Offset: e.Pos, OID: rec.oid, TID: rec.tid, Reason: "the record is encrypted or encoded"}}
	}
	if v.refs, err = v.scan.References(v.refs[:0], data); err != nil {
		return v.p.s.corrupt(&defect{pos: e.Pos, oid: rec.oid, tid: rec.tid, reason: "cannot read the record's references: " + err.Error()})
	}
	for _, oid := range v.refs {
		v.Mark(oid)
	}
	return nil
}

// encodedError reports a record that the client has encrypted. It wraps the error that
// storage.Packer specifies for unreadable references, without calling the storage damaged.
type encodedError struct{ cause storage.CorruptError }

func (e *encodedError) Error() string {
	return fmt.Sprintf("storage %s: cannot collect garbage: the client has encrypted or encoded the record of object %v; "+
		"set pack-gc false to pack without garbage collection", e.cause.Storage, e.cause.OID)
}

func (e *encodedError) Unwrap() error { return &e.cause }

// read reads the data of a record that is not in the stretch at hand. The result is
// valid until the next call.
func (v *tracer) read(rec recordHeader) ([]byte, error) {
	const keep = 1 << 20 // a longer buffer is for one record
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
