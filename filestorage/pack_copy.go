package filestorage

import (
	"bytes"
	"encoding/binary"
	"io"
	"runtime"
	"sort"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/checksum"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// shift moves the records from position from up to the next shift by the given number of bytes. A
// new shift begins where a back pointer is replaced by data.
type shift struct{ from, by int64 }

// copyChunk is the most that is copied of a long record at a time.
const copyChunk = packBuffer / 4

// copyToPackTime writes the retained records up to the pack time. The copies have neither
// previous-record pointers nor back pointers.
func (p *packer) copyToPackTime() error {
	b, err := p.w.at(0, magicLen)
	if err != nil {
		return p.s.ioError("read", err)
	}
	p.out.write(b)
	p.entries = p.entries[:0]
	err = p.passToPackTime(p.copyPacked)
	p.newPackPos = p.out.pos()
	p.shifts = append(p.shifts[:0], shift{p.packPos, p.newPackPos - p.packPos})
	if p.marks != nil {
		p.cur.Retain(p.marks)
	}
	for _, e := range p.entries {
		p.cur.Set(e.OID, e.Pos)
	}
	p.index, p.cur = p.cur, nil
	return err
}

// copyPacked copies the retained records, if any, of a transaction before the pack time. It
// converts p.cur in place to the index of the new file. That is safe because a current record is
// the object's last one before the pack time, so its old position is not needed again.
func (p *packer) copyPacked(h txnHeader) error {
	if err := p.beginCopy(h); err != nil {
		return err
	}
	var newTxn int64
	err := p.passRecords(h, func(rec recordHeader) error {
		if !p.keeps(&rec) {
			return nil
		}
		if newTxn == 0 {
			var err error
			if newTxn, err = p.copyHeader(h, storage.StatusPacked); err != nil {
				return err
			}
		}
		pos := p.out.pos()
		if len(p.kept) > 0 {
			if _, later := p.kept[rec.pos]; later {
				p.kept[rec.pos] = pos
			}
		}
		switch {
		case p.marks != nil && !p.marks.Has(rec.oid):
			p.entries = append(p.entries, oidindex.Entry{OID: rec.oid, Pos: pos}) // kept only for a back pointer
		case p.cur.Get(rec.oid) == rec.pos:
			p.cur.Set(rec.oid, pos)
		case p.cur.Get(rec.oid) == 0: // a deleted object that is kept for a later back pointer, or because of damage
			p.entries = append(p.entries, oidindex.Entry{OID: rec.oid, Pos: pos})
		}
		return p.copyWithData(&recordHeader{oid: rec.oid, tid: rec.tid, txn: newTxn}, &rec)
	})
	if err == nil && newTxn == 0 && p.decided && h.next() == p.packPos {
		newTxn, err = p.copyHeader(h, storage.StatusPacked) // see storage.PackOptions
	}
	if err != nil || newTxn == 0 {
		return err
	}
	p.endTxn(h, newTxn)
	return nil
}

// copyHeader writes the header of a transaction with its old length, and returns its new position.
func (p *packer) copyHeader(h txnHeader, status storage.TxnStatus) (int64, error) {
	b, err := p.w.at(h.pos, int(h.headerLen()))
	if err != nil {
		return 0, p.s.ioError("read", err)
	}
	pos := p.out.pos()
	p.out.write(b)
	if status != h.status {
		p.out.patch(pos+statusOffset, []byte{byte(status)})
	}
	p.header = p.header[:0]
	if _, ok := checksum.Read(b[len(b)-h.extLen:]); ok {
		p.header = append(p.header, b...)
		p.header[statusOffset] = byte(status)
		p.out.beginSum()
	}
	return pos, p.out.failed()
}

// endTxn writes the trailer of the transaction that begins at pos in the new file, and corrects its
// length and checksum.
func (p *packer) endTxn(h txnHeader, pos int64) {
	length := p.out.pos() - pos
	b := binary.BigEndian.AppendUint64(p.scratch[:0], uint64(length))
	p.out.write(b)
	if length != h.length {
		p.out.patch(pos+8, b)
	}
	if n := len(p.header); n > 0 {
		copy(p.header[8:], b)
		packed := storage.TxnStatus(p.header[statusOffset]) == storage.StatusPacked
		sum := p.out.endSum()
		if p.integrity.mismatch {
			sum = ^sum // damaged data must not get a valid checksum
		}
		// Everything before pos is durable by the time that the file is renamed.
		writeFooter(p.header, checksum.Footer{Pos: pos, Length: uint32(length), Packed: packed, Copied: p.integrity.copied, DurableEnd: pos}, sum)
		p.out.patch(pos+int64(n-checksum.Len), p.header[n-checksum.Len:])
	}
}

// copyWithData writes rec, followed by the data that old holds or points back to.
func (p *packer) copyWithData(rec, old *recordHeader) error {
	source := old
	if old.back != 0 {
		target, err := p.takeData(*old)
		if err != nil {
			return err
		}
		source = &target
	}
	rec.size = source.size
	p.out.writeRecordHeader(rec)
	if data := p.sources.data(source); rec.size > 0 && data != nil {
		p.out.write(data)
		return p.out.failed()
	}
	for done := int64(0); done < rec.size; {
		n := min(rec.size-done, copyChunk)
		w := &p.w
		if source.pos < w.off {
			w = &p.earlier // keep the sequential window in place
		}
		piece, err := w.at(source.data()+done, int(n))
		if err != nil {
			return p.s.ioError("read", err)
		}
		p.out.write(piece)
		done += n
	}
	return p.out.failed()
}

// copyLater copies the transactions from pos up to to, which are all after the pack time.
func (p *packer) copyLater(pos, to int64) error {
	_, err := p.transactions(pos, to, func(h txnHeader) (bool, error) {
		if err := p.beginCopy(h); err != nil {
			return false, err
		}
		newTxn, err := p.copyHeader(h, h.status)
		if err != nil {
			return false, err
		}
		p.entries = p.entries[:0]
		if err := p.records(h, func(rec recordHeader) error { return p.copyLaterRecord(&rec, newTxn) }); err != nil {
			return false, err
		}
		p.endTxn(h, newTxn)
		if h.status == statusUndone {
			return true, nil
		}
		// Update the index only now, so that two records of one object get the same previous
		// record, as in Python.
		for _, e := range p.entries {
			p.index.Set(e.OID, e.Pos)
		}
		return true, nil
	})
	return err
}

func (p *packer) copyLaterRecord(rec *recordHeader, newTxn int64) error {
	pos := p.out.pos()
	p.entries = append(p.entries, oidindex.Entry{OID: rec.oid, Pos: pos})
	moved := recordHeader{oid: rec.oid, tid: rec.tid, prev: p.index.Get(rec.oid), txn: newTxn}
	if rec.back != 0 {
		moved.back = p.moved(rec.back)
	}
	if moved.back != 0 {
		p.out.writeRecordHeader(&moved)
	} else if err := p.copyWithData(&moved, rec); err != nil {
		return err
	}
	if by := p.out.pos() - rec.next(); by != p.shifts[len(p.shifts)-1].by {
		p.shifts = append(p.shifts, shift{rec.next(), by})
	}
	return nil
}

// moved returns the new position of the record at pos, or 0 if it was dropped.
func (p *packer) moved(pos int64) int64 {
	if pos < p.packPos {
		return p.kept[pos]
	}
	i := sort.Search(len(p.shifts), func(i int) bool { return p.shifts[i].from > pos }) - 1
	return pos + p.shifts[i].by
}

// resolveBackPointers finds the new positions of the records before the pack time that the
// transactions from pos on point back to. These transactions were committed after those records had
// been copied.
func (p *packer) resolveBackPointers(pos int64) error {
	flushed := false
	_, err := p.transactions(pos, p.end, func(h txnHeader) (bool, error) {
		return true, p.records(h, func(rec recordHeader) error {
			if rec.size != 0 || rec.back == 0 || rec.back >= p.packPos || p.kept[rec.back] != 0 {
				return nil
			}
			if !flushed {
				if err := p.out.flush(false); err != nil {
					return err
				}
				flushed = true
			}
			return p.resolveBackPointer(rec)
		})
	})
	return err
}

// resolveBackPointer finds the target of rec's back pointer in the new file, if it was current at
// the pack time and has been copied.
func (p *packer) resolveBackPointer(rec recordHeader) error {
	pos, err := p.packedPos(rec.oid)
	if pos == 0 || err != nil {
		return err
	}
	old, err := p.recordIn(p.f, rec.back, rec.pos)
	if err != nil {
		return err
	}
	copied, err := p.recordIn(p.out.f, pos, p.newPackPos)
	if err != nil || copied.tid != old.tid {
		return err
	}
	source, err := p.dataSource(old)
	if err != nil || copied.size != source.size {
		return err
	}
	// Compare the data, because several undos can give an object two records in one transaction.
	a, b := make([]byte, source.size), make([]byte, source.size)
	if err := osfile.ReadFull(p.f, a, source.data()); err != nil {
		return p.s.ioError("read", err)
	}
	if err := osfile.ReadFull(p.out.f, b, copied.data()); err != nil {
		return p.s.ioError("pack: read", err)
	}
	if bytes.Equal(a, b) {
		p.kept[rec.back] = pos
	}
	return nil
}

// packedPos returns the new position of the record of oid that was current at the pack time, which
// is the oldest in its chain.
func (p *packer) packedPos(oid storage.OID) (int64, error) {
	pos := p.index.Get(oid)
	for pos >= p.newPackPos {
		h, err := p.recordIn(p.out.f, pos, p.out.pos())
		if err != nil {
			return 0, err
		}
		pos = h.prev
	}
	return pos, nil
}

// recordIn reads the header of the record at pos in the old or the new file. The record must end at
// or before end.
func (p *packer) recordIn(r io.ReaderAt, pos, end int64) (recordHeader, error) {
	var buf [maxRecordHeaderLen]byte
	b := buf[:min(maxRecordHeaderLen, end-pos)]
	if err := osfile.ReadFull(r, b, pos); err != nil {
		return recordHeader{}, p.s.ioError("pack: read", err)
	}
	h, bad := parseRecordHeader(b, pos, end)
	return h, p.s.readError(bad, nil)
}

// packWriter writes a new file sequentially. A background goroutine does the writes and fsyncs
// periodically, so that little remains to be synced under the commit lock.
type packWriter struct {
	f    file
	sync bool
	off  int64  // file offset of buf
	buf  []byte // bytes not submitted yet
	free chan []byte
	todo chan writeOp
	done sync.WaitGroup // waits for the goroutine, which exits when todo is closed
	err  atomic.Pointer[error]
	// handedOver is the end of what startWriteback has started. Only the goroutine uses it.
	handedOver int64
	// While summing is set, sum is the checksum of the bytes from beginSum up to buf[summed].
	summing bool
	sum     uint32
	summed  int
	// adopted is set when the storage has taken over f.
	adopted bool
	stopped bool // whether stop was called
}

// writeOp is a request to the goroutine.
type writeOp struct {
	off   int64
	b     []byte
	reuse bool // whether to return b to the free list
	sync  bool
	reply chan error // if not nil, receives the result of all requests so far
}

const (
	writeBuffers = 4
	// syncEvery is the most that is written but not synced yet. A commit's fsync may have to wait
	// for that much.
	syncEvery = 8 << 20
)

func newPackWriter(f file, sync bool) *packWriter {
	o := &packWriter{f: f, sync: sync, free: make(chan []byte, writeBuffers), todo: make(chan writeOp, writeBuffers)}
	for range writeBuffers - 1 {
		o.free <- make([]byte, 0, packBuffer)
	}
	o.buf = make([]byte, 0, packBuffer)
	o.done.Go(o.run) // stop waits
	return o
}

// run executes the requests. After an error, it only recycles buffers and replies.
//
// One half of syncEvery is written while the other is synced, so that the disk and the processor do
// not wait for each other.
func (o *packWriter) run() {
	var syncer osfile.Syncer
	defer syncer.Close()
	var syncing sync.WaitGroup
	defer syncing.Wait()
	unsynced := 0
	for op := range o.todo {
		if o.failed() == nil && len(op.b) > 0 {
			_, err := o.f.WriteAt(op.b, op.off)
			o.fail(err)
			unsynced += len(op.b)
			o.startWriteback(op.off + int64(len(op.b)))
		}
		if op.reuse {
			o.free <- op.b[:0]
			runtime.Gosched() // see packer.records
		}
		if op.sync || o.sync && unsynced >= syncEvery/2 {
			if syncing.Wait(); o.failed() == nil {
				sync := o.f.Sync
				if f, ok := o.f.(diskFile); ok && !op.sync { // the pack occupies one processor, and loads need another
					sync = func() error { return syncer.Sync(f.File) }
				}
				syncing.Go(func() { o.fail(sync()) })
			}
			unsynced = 0
		}
		if op.sync {
			syncing.Wait()
		}
		if op.reply != nil {
			op.reply <- o.failed()
		}
	}
}

// startWriteback hands the file up to end to the disk, which would otherwise be idle between fsyncs.
func (o *packWriter) startWriteback(end int64) {
	const unit = 1 << 20
	end -= end % unit
	if f, ok := o.f.(diskFile); ok && o.sync && end > o.handedOver {
		osfile.StartWriteback(f.File, o.handedOver, end-o.handedOver)
		o.handedOver = end
	}
}

// fail records err if it is the first error.
func (o *packWriter) fail(err error) {
	if err != nil {
		o.err.CompareAndSwap(nil, new(err))
	}
}

// failed returns the first write or fsync error. Callers poll it, because write and patch return no
// errors.
func (o *packWriter) failed() error {
	if err := o.err.Load(); err != nil {
		return *err
	}
	return nil
}

// pos returns the offset of the next byte.
func (o *packWriter) pos() int64 { return o.off + int64(len(o.buf)) }

// write appends b and does not retain it.
func (o *packWriter) write(b []byte) {
	for len(b) > cap(o.buf)-len(o.buf) {
		n := 0
		if len(b) > cap(o.buf) {
			n = cap(o.buf) - len(o.buf) // split only long data; short data may be patched
		}
		o.buf = append(o.buf, b[:n]...)
		b = b[n:]
		o.submit()
	}
	o.buf = append(o.buf, b...)
}

// writeRecordHeader appends h.
func (o *packWriter) writeRecordHeader(h *recordHeader) {
	if cap(o.buf)-len(o.buf) < maxRecordHeaderLen {
		o.submit()
	}
	o.buf = appendRecordHeader(o.buf, h)
}

// beginSum starts a checksum of the bytes that follow. It is computed in long runs, which is much
// faster than for each write.
func (o *packWriter) beginSum() { o.summing, o.sum, o.summed = true, 0, len(o.buf) }

// endSum returns the checksum of the bytes since beginSum.
func (o *packWriter) endSum() uint32 {
	o.summing = false
	return addSum(o.sum, o.buf[o.summed:])
}

func (o *packWriter) submit() {
	if o.summing {
		o.sum, o.summed = addSum(o.sum, o.buf[o.summed:]), 0
	}
	o.todo <- writeOp{off: o.off, b: o.buf, reuse: true}
	o.off += int64(len(o.buf))
	o.buf = <-o.free
}

// patch overwrites bytes at pos that a single call of write has appended.
func (o *packWriter) patch(pos int64, b []byte) {
	if pos >= o.off {
		copy(o.buf[pos-o.off:], b)
		return
	}
	o.todo <- writeOp{off: pos, b: append([]byte(nil), b...)}
}

// flush waits until everything is written and, if sync is set, durable.
func (o *packWriter) flush(sync bool) error {
	o.submit()
	answer := make(chan error, 1)
	o.todo <- writeOp{sync: sync, reply: answer}
	return <-answer
}

// stop stops the goroutine and leaves the file open. Nothing may be written afterwards.
func (o *packWriter) stop() {
	o.stopped = true
	close(o.todo)
	o.done.Wait()
}
