package filestorage

import (
	"bytes"
	"encoding/binary"
	"io"
	"sort"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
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
	b, err := p.w.At(0, datafs.MagicLen)
	if err != nil {
		return p.s.ioError("read", err)
	}
	p.out.Append(b)
	p.entries = p.entries[:0]
	err = p.passToPackTime(p.copyPacked)
	p.newPackPos = p.out.Pos()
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
func (p *packer) copyPacked(h datafs.TxnHeader) error {
	if err := p.beginCopy(h); err != nil {
		return err
	}
	var newTxn int64
	err := p.passRecords(h, func(rec datafs.RecordHeader) error {
		live, kept := p.isLive(&rec), p.isKept(&rec)
		if !live && !kept {
			return nil
		}
		if newTxn == 0 {
			var err error
			if newTxn, err = p.copyHeader(h, storage.StatusPacked); err != nil {
				return err
			}
		}
		pos := p.out.Pos()
		if kept {
			p.kept[rec.Pos] = pos
		}
		switch {
		case live:
			p.cur.Set(rec.OID, pos)
		case p.marks != nil && !p.marks.Has(rec.OID):
			p.entries = append(p.entries, oidindex.Entry{OID: rec.OID, Pos: pos}) // kept only for a back pointer
		case p.cur.Get(rec.OID) == 0: // a deleted object that is kept for a later back pointer, or because of damage
			p.entries = append(p.entries, oidindex.Entry{OID: rec.OID, Pos: pos})
		}
		return p.copyWithData(&datafs.RecordHeader{OID: rec.OID, TID: rec.TID, Txn: newTxn}, &rec)
	})
	if err == nil && newTxn == 0 && p.decided && h.Next() == p.packPos {
		newTxn, err = p.copyHeader(h, storage.StatusPacked) // see storage.PackOptions
	}
	if err != nil || newTxn == 0 {
		return err
	}
	p.endTxn(h, newTxn)
	return nil
}

// copyHeader writes the header of a transaction with its old length, and returns its new position.
func (p *packer) copyHeader(h datafs.TxnHeader, status storage.TxnStatus) (int64, error) {
	b, err := p.w.At(h.Pos, int(h.HeaderLen()))
	if err != nil {
		return 0, p.s.ioError("read", err)
	}
	pos := p.out.Pos()
	p.out.Append(b)
	if status != h.Status {
		p.out.Patch(pos+datafs.StatusOffset, []byte{byte(status)})
	}
	p.header = p.header[:0]
	if _, ok := checksum.Read(b[len(b)-h.ExtLen:]); ok {
		p.header = append(p.header, b...)
		p.header[datafs.StatusOffset] = byte(status)
		p.out.BeginSum()
	}
	return pos, p.out.Err()
}

// endTxn writes the trailer of the transaction that begins at pos in the new file, and corrects its
// length and checksum.
func (p *packer) endTxn(h datafs.TxnHeader, pos int64) {
	length := p.out.Pos() - pos
	b := binary.BigEndian.AppendUint64(p.scratch[:0], uint64(length))
	p.out.Append(b)
	if length != h.Length {
		p.out.Patch(pos+8, b)
	}
	if n := len(p.header); n > 0 {
		copy(p.header[8:], b)
		packed := storage.TxnStatus(p.header[datafs.StatusOffset]) == storage.StatusPacked
		sum := p.out.EndSum()
		if p.integrity.mismatch {
			sum = ^sum // damaged data must not get a valid checksum
		}
		// Everything before pos is durable by the time that the file is renamed.
		datafs.WriteFooter(p.header, checksum.Footer{Pos: pos, Length: uint32(length), Packed: packed, Copied: p.integrity.copied, DurableEnd: pos}, sum)
		p.out.Patch(pos+int64(n-checksum.Len), p.header[n-checksum.Len:])
	}
}

// copyWithData writes rec, followed by the data that old holds or points back to.
func (p *packer) copyWithData(rec, old *datafs.RecordHeader) error {
	source := old
	if old.Back != 0 {
		target, err := p.takeData(*old)
		if err != nil {
			return err
		}
		source = &target
	}
	rec.Size = source.Size
	p.writeRecordHeader(rec)
	if data := p.sources.data(source); rec.Size > 0 && data != nil {
		p.out.Append(data)
		return p.out.Err()
	}
	for done := int64(0); done < rec.Size; {
		n := min(rec.Size-done, copyChunk)
		w := &p.w
		if source.Pos < w.Start() {
			w = &p.earlier // keep the sequential window in place
		}
		piece, err := w.At(source.Data()+done, int(n))
		if err != nil {
			return p.s.ioError("read", err)
		}
		p.out.Append(piece)
		done += n
	}
	return p.out.Err()
}

// copyLater copies the transactions from pos up to to, which are all after the pack time.
func (p *packer) copyLater(pos, to int64) error {
	_, err := p.transactions(pos, to, func(h datafs.TxnHeader) (bool, error) {
		if err := p.beginCopy(h); err != nil {
			return false, err
		}
		newTxn, err := p.copyHeader(h, h.Status)
		if err != nil {
			return false, err
		}
		p.entries = p.entries[:0]
		if err := p.records(h, func(rec datafs.RecordHeader) error { return p.copyLaterRecord(&rec, newTxn) }); err != nil {
			return false, err
		}
		p.endTxn(h, newTxn)
		if h.Status == datafs.StatusUndone {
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

func (p *packer) copyLaterRecord(rec *datafs.RecordHeader, newTxn int64) error {
	pos := p.out.Pos()
	p.entries = append(p.entries, oidindex.Entry{OID: rec.OID, Pos: pos})
	moved := datafs.RecordHeader{OID: rec.OID, TID: rec.TID, Prev: p.index.Get(rec.OID), Txn: newTxn}
	if rec.Back != 0 {
		moved.Back = p.moved(rec.Back)
	}
	if moved.Back != 0 {
		p.writeRecordHeader(&moved)
	} else if err := p.copyWithData(&moved, rec); err != nil {
		return err
	}
	if by := p.out.Pos() - rec.Next(); by != p.shifts[len(p.shifts)-1].by {
		p.shifts = append(p.shifts, shift{rec.Next(), by})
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
	_, err := p.transactions(pos, p.end, func(h datafs.TxnHeader) (bool, error) {
		return true, p.records(h, func(rec datafs.RecordHeader) error {
			if rec.Size != 0 || rec.Back == 0 || rec.Back >= p.packPos || p.kept[rec.Back] != 0 {
				return nil
			}
			if !flushed {
				if err := p.out.Flush(false); err != nil {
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
func (p *packer) resolveBackPointer(rec datafs.RecordHeader) error {
	pos, err := p.packedPos(rec.OID)
	if pos == 0 || err != nil {
		return err
	}
	old, err := p.recordIn(p.f, rec.Back, rec.Pos)
	if err != nil {
		return err
	}
	copied, err := p.recordIn(p.out, pos, p.newPackPos)
	if err != nil || copied.TID != old.TID {
		return err
	}
	source, err := p.dataSource(old)
	if err != nil || copied.Size != source.Size {
		return err
	}
	// Compare the data, because several undos can give an object two records in one transaction.
	a, b := make([]byte, source.Size), make([]byte, source.Size)
	if err := osfile.ReadFull(p.f, a, source.Data()); err != nil {
		return p.s.ioError("read", err)
	}
	if err := osfile.ReadFull(p.out, b, copied.Data()); err != nil {
		return p.s.ioError("pack: read", err)
	}
	if bytes.Equal(a, b) {
		p.kept[rec.Back] = pos
	}
	return nil
}

// packedPos returns the new position of the record of oid that was current at the pack time, which
// is the oldest in its chain.
func (p *packer) packedPos(oid storage.OID) (int64, error) {
	pos := p.index.Get(oid)
	for pos >= p.newPackPos {
		h, err := p.recordIn(p.out, pos, p.out.Pos())
		if err != nil {
			return 0, err
		}
		pos = h.Prev
	}
	return pos, nil
}

// recordIn reads the header of the record at pos in the old or the new file. The record must end at
// or before end.
func (p *packer) recordIn(r io.ReaderAt, pos, end int64) (datafs.RecordHeader, error) {
	var buf [datafs.MaxRecordHeaderLen]byte
	b := buf[:min(datafs.MaxRecordHeaderLen, end-pos)]
	if err := osfile.ReadFull(r, b, pos); err != nil {
		return datafs.RecordHeader{}, p.s.ioError("pack: read", err)
	}
	h, bad := datafs.ParseRecordHeader(b, pos, end)
	return h, p.s.readError(bad, nil)
}

func (p *packer) writeRecordHeader(h *datafs.RecordHeader) {
	p.out.Append(datafs.AppendRecordHeader(p.scratch[:0], h))
}
