package filestorage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"sort"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// packCopy is step 3 of a pack. It writes the new file, and builds its index.
type packCopy struct {
	in  *packInput
	sel *packSelection
	out *logfile.Replacement

	blobs *copiedBlobs // may be nil

	index      *oidindex.Index // index of the new file; converted from sel.cur
	indexed    bool            // whether that index is staged
	newPackPos int64           // position in the new file that corresponds to sel.packPos
	shifts     []shift         // displacements of the records after sel.packPos

	// The transaction that is being copied.
	copying   int64 // its old position
	integrity integrity
	header    []byte                          // empty unless it has a checksum
	entries   []oidindex.Entry                // records that are not in the index yet
	scratch   [datafs.MaxRecordHeaderLen]byte // a local array would be allocated for each transaction
}

// Concurrent commits are copied without the commit lock until at most smallBacklog bytes remain.
// maxCatchUpRounds bounds this if commits arrive faster than they are copied.
const (
	maxCatchUpRounds = 16
	smallBacklog     = 1 << 20
)

// shift moves the records from position from up to the next shift by the given number of bytes. A
// new shift begins where a back pointer is replaced by data.
type shift struct{ from, by int64 }

// copyChunk is the most that is copied of a long record at a time.
const copyChunk = packBuffer / 4

// copyAll copies the known part of the log, and reports whether there is nothing to free.
func (c *packCopy) copyAll() (nothing bool, err error) {
	for pos := range c.sel.kept {
		c.sel.kept[pos] = 0
	}
	c.in.w.Rewind()
	if err := c.copyToPackTime(); err != nil {
		return false, c.writeError(err)
	}
	if c.newPackPos == c.sel.packPos {
		c.blobs.endAt(c.sel.packPos, c.sel.packPos)
		return true, c.writeError(c.out.Err())
	}
	if err := c.copyLater(c.sel.packPos, c.in.end); err != nil {
		return false, c.writeError(err)
	}
	c.blobs.endAt(c.in.end, c.out.Pos())
	return false, c.in.checkNoneLost()
}

// catchUp copies concurrent commits until the backlog is small. The first call saves the new index.
func (c *packCopy) catchUp() (again bool, err error) {
	s := c.in.s
	if again, err := c.in.catchUp(c.copyBacklog); again || err != nil {
		return again, err
	}
	// Sync now, so that little remains to be synced under the commit lock. The index is not saved
	// again then, because it may end before the data.
	if err := c.out.Flush(s.sync); err != nil {
		return false, c.writeError(err)
	}
	c.index.Sort()
	if c.indexed {
		return false, nil
	}
	snap := s.encodeIndex(c.index.From(0), c.out.Pos())
	snap.Sums = func(w io.Writer) error {
		last, err := tidBefore(c.out, snap.End)
		return errors.Join(err, c.out.WriteSums(w, last))
	}
	if err := s.saver.Stage(c.in.ctx, c.in.src.Turns, snap); err != nil {
		return false, s.ioError("pack: save the index", err)
	}
	c.indexed = true
	if c.in.stableEnd()-c.in.end <= smallBacklog {
		return false, nil
	}
	return c.catchUp() // the backlog has grown with the size of the index
}

// complete is step 4 of a pack. It copies the rest of the log, which ends at end, and makes the new file
// durable. The caller holds the commit lock.
func (c *packCopy) complete(end int64) (again bool, err error) {
	if again, err := c.copyBacklog(end); again || err != nil {
		return again, err
	}
	if err := c.out.Flush(c.in.s.sync); err != nil {
		return false, c.writeError(err)
	}
	if c.in.truncated() {
		return false, errTruncated
	}
	return false, c.in.checkNoneLost()
}

// copyBacklog copies the transactions from the end of the known part up to end. It returns true instead if one of
// them refers to an object that was not copied.
func (c *packCopy) copyBacklog(end int64) (again bool, err error) {
	from := c.in.end
	if from == end {
		return false, nil
	}
	c.in.grow(end)
	if c.sel.marks != nil {
		known := c.sel.marks.Len()
		if err := c.sel.readLater(from); err != nil {
			return false, err
		}
		if c.sel.marks.Len() != known {
			return true, nil
		}
	}
	if err := c.resolveBackPointers(from); err != nil {
		return false, c.writeError(err)
	}
	return false, c.writeError(c.copyLater(from, end))
}

// writeError adds the storage's name to an error of the pack writer.
func (c *packCopy) writeError(err error) error {
	if err != nil && err == c.out.Err() {
		return c.in.s.ioError("pack: write", err)
	}
	return err
}

// copyToPackTime writes the retained records up to the pack time. The copies have neither
// previous-record pointers nor back pointers.
func (c *packCopy) copyToPackTime() error {
	b, err := c.in.w.At(0, datafs.MagicLen)
	if err != nil {
		return c.in.s.ioError("read", err)
	}
	c.out.Append(b)
	err = c.sel.pass(c.in, c.sel.marks, c.copyPacked)
	c.newPackPos = c.out.Pos()
	c.shifts = []shift{{c.sel.packPos, c.newPackPos - c.sel.packPos}}
	if c.sel.marks != nil {
		c.sel.cur.Retain(c.sel.marks)
	}
	for _, e := range c.entries {
		c.sel.cur.Set(e.OID, e.Pos)
	}
	c.index, c.sel.cur = c.sel.cur, nil
	return err
}

// copyPacked copies the retained records, if any, of a transaction before the pack time. It
// converts c.sel.cur in place to the index of the new file. That is safe because a current record is
// the object's last one before the pack time, so its old position is not needed again.
func (c *packCopy) copyPacked(h datafs.TxnHeader) error {
	if err := c.beginTxn(h); err != nil {
		return err
	}
	var newTxn int64
	err := c.in.sources.passRecords(h, &c.in.verifier, func(rec datafs.RecordHeader) error {
		live, kept := c.sel.isLive(&rec), c.sel.isKept(&rec)
		c.blobs.noteRecord(rec, live || kept)
		if !live && !kept {
			return nil
		}
		if newTxn == 0 {
			var err error
			if newTxn, err = c.copyHeader(h, storage.StatusPacked); err != nil {
				return err
			}
		}
		pos := c.out.Pos()
		if kept {
			c.sel.kept[rec.Pos] = pos
		}
		switch {
		case live:
			c.sel.cur.Set(rec.OID, pos)
		case c.sel.marks != nil && !c.sel.marks.Has(rec.OID):
			c.entries = append(c.entries, oidindex.Entry{OID: rec.OID, Pos: pos}) // kept only for a back pointer
		case c.sel.cur.Get(rec.OID) == 0: // a deleted object that is kept for a later back pointer, or because of damage
			c.entries = append(c.entries, oidindex.Entry{OID: rec.OID, Pos: pos})
		}
		return c.copyWithData(&datafs.RecordHeader{OID: rec.OID, TID: rec.TID, Txn: newTxn}, &rec)
	})
	if err == nil && newTxn == 0 && c.in.req.decided && h.Next() == c.sel.packPos {
		newTxn, err = c.copyHeader(h, storage.StatusPacked) // see storage.PackOptions
	}
	if err != nil || newTxn == 0 {
		return err
	}
	c.endTxn(h, newTxn)
	return nil
}

// beginTxn verifies the transaction h before its records are copied or dropped.
func (c *packCopy) beginTxn(h datafs.TxnHeader) (err error) {
	c.copying = h.Pos
	c.blobs.noteTxn(h)
	if c.integrity, err = c.in.verifier.integrityOf(h); err != nil || !c.integrity.damaged() {
		return err
	}
	return c.in.verifier.admitDamaged(h)
}

// copyHeader writes the header of a transaction with its old length, and returns its new position.
func (c *packCopy) copyHeader(h datafs.TxnHeader, status storage.TxnStatus) (int64, error) {
	b, err := c.in.w.At(h.Pos, int(h.HeaderLen()))
	if err != nil {
		return 0, c.in.s.ioError("read", err)
	}
	pos := c.out.Pos()
	c.out.Append(b)
	if status != h.Status {
		c.out.Patch(pos+datafs.StatusOffset, []byte{byte(status)})
	}
	c.header = c.header[:0]
	if _, ok := checksum.Read(b[len(b)-h.ExtLen:]); ok {
		c.header = append(c.header, b...)
		c.header[datafs.StatusOffset] = byte(status)
		c.out.BeginSum()
	}
	return pos, c.out.Err()
}

// endTxn writes the trailer of the transaction that begins at pos in the new file, and corrects its
// length and checksum.
func (c *packCopy) endTxn(h datafs.TxnHeader, pos int64) {
	length := c.out.Pos() - pos
	b := binary.BigEndian.AppendUint64(c.scratch[:0], uint64(length))
	c.out.Append(b)
	if length != h.Length {
		c.out.Patch(pos+8, b)
	}
	if n := len(c.header); n > 0 {
		copy(c.header[8:], b)
		packed := storage.TxnStatus(c.header[datafs.StatusOffset]) == storage.StatusPacked
		sum := c.out.EndSum()
		if c.integrity.mismatch {
			sum = ^sum // damaged data must not get a valid checksum
		}
		// Everything before pos is durable by the time that the file is renamed.
		datafs.WriteFooter(c.header, checksum.Footer{
			Pos:        pos,
			Length:     uint32(length),
			Packed:     packed,
			Copied:     c.integrity.copied,
			DurableEnd: pos,
		}, sum)
		c.out.Patch(pos+int64(n-checksum.Len), c.header[n-checksum.Len:])
	}
}

// copyWithData writes rec, followed by the data that old holds or points back to.
func (c *packCopy) copyWithData(rec, old *datafs.RecordHeader) error {
	source := old
	if old.Back != 0 {
		target, err := c.takeData(*old)
		if err != nil {
			return err
		}
		source = &target
	}
	rec.Size = source.Size
	c.writeRecordHeader(rec)
	if data := c.in.sources.data(source); rec.Size > 0 && data != nil {
		c.out.Append(data)
		return c.out.Err()
	}
	for done := int64(0); done < rec.Size; {
		n := min(rec.Size-done, copyChunk)
		piece, err := c.in.sources.windowFor(source).At(source.Data()+done, int(n))
		if err != nil {
			return c.in.s.ioError("read", err)
		}
		c.out.Append(piece)
		done += n
	}
	return c.out.Err()
}

// takeData is like dataSource for a record that gets its own copy of the data. The transaction that is
// being copied takes on the damage of those through which the back pointers lead.
func (c *packCopy) takeData(rec datafs.RecordHeader) (_ datafs.RecordHeader, err error) {
	for rec.Back != 0 {
		if rec, err = c.in.sources.target(rec); err != nil {
			return rec, err
		}
		if rec.Txn == c.copying {
			continue
		}
		damaged, err := c.in.verifier.sourceDamaged(rec.Txn)
		if err != nil {
			return rec, err
		}
		if hasFooter := len(c.header) > 0; damaged && !hasFooter && !c.integrity.marked {
			return rec, c.in.verifier.damageError(rec.Pos, rec.TID, "its data cannot be copied to an undo that has no checksum")
		}
		c.integrity.copied = c.integrity.copied || rec.Size > 0
		c.integrity.mismatch = c.integrity.mismatch || damaged
	}
	return rec, nil
}

// copyLater copies the transactions from pos up to to, which are all after the pack time.
func (c *packCopy) copyLater(pos, to int64) error {
	c.in.warmer.start(c.index, nil)
	defer c.in.warmer.stop()
	_, err := c.in.transactions(pos, to, func(h datafs.TxnHeader) (bool, error) {
		if err := c.beginTxn(h); err != nil {
			return false, err
		}
		newTxn, err := c.copyHeader(h, h.Status)
		if err != nil {
			return false, err
		}
		c.entries = c.entries[:0]
		if err := c.in.records(h, func(rec datafs.RecordHeader) error { return c.copyLaterRecord(&rec, newTxn) }); err != nil {
			return false, err
		}
		c.endTxn(h, newTxn)
		if h.Status == datafs.StatusUndone {
			return true, nil
		}
		// Update the index only now, so that two records of one object get the same previous
		// record, as in Python.
		for _, e := range c.entries {
			c.index.Set(e.OID, e.Pos)
		}
		return true, nil
	})
	return err
}

func (c *packCopy) copyLaterRecord(rec *datafs.RecordHeader, newTxn int64) error {
	c.blobs.noteRecord(*rec, true)
	pos := c.out.Pos()
	c.entries = append(c.entries, oidindex.Entry{OID: rec.OID, Pos: pos})
	moved := datafs.RecordHeader{OID: rec.OID, TID: rec.TID, Prev: c.index.Get(rec.OID), Txn: newTxn}
	if rec.Back != 0 {
		moved.Back = c.moved(rec.Back)
	}
	if moved.Back != 0 {
		c.writeRecordHeader(&moved)
	} else if err := c.copyWithData(&moved, rec); err != nil {
		return err
	}
	if by := c.out.Pos() - rec.Next(); by != c.shifts[len(c.shifts)-1].by {
		c.shifts = append(c.shifts, shift{rec.Next(), by})
	}
	return nil
}

// moved returns the new position of the record at pos, or 0 if it was dropped.
func (c *packCopy) moved(pos int64) int64 {
	if pos < c.sel.packPos {
		return c.sel.kept[pos]
	}
	i := sort.Search(len(c.shifts), func(i int) bool { return c.shifts[i].from > pos }) - 1
	return pos + c.shifts[i].by
}

// resolveBackPointers finds the new positions of the records before the pack time that the
// transactions from pos on point back to. These transactions were committed after those records had
// been copied.
func (c *packCopy) resolveBackPointers(pos int64) error {
	flushed := false
	_, err := c.in.transactions(pos, c.in.end, func(h datafs.TxnHeader) (bool, error) {
		return true, c.in.records(h, func(rec datafs.RecordHeader) error {
			if rec.Size != 0 || rec.Back == 0 || rec.Back >= c.sel.packPos || c.sel.kept[rec.Back] != 0 {
				return nil
			}
			if !flushed {
				if err := c.out.Flush(false); err != nil {
					return err
				}
				flushed = true
			}
			return c.resolveBackPointer(rec)
		})
	})
	return err
}

// resolveBackPointer finds the target of rec's back pointer in the new file, if it was current at
// the pack time and has been copied.
func (c *packCopy) resolveBackPointer(rec datafs.RecordHeader) error {
	pos, err := c.packedPos(rec.OID)
	if pos == 0 || err != nil {
		return err
	}
	old, err := c.in.recordIn(c.in.f, rec.Back, rec.Pos)
	if err != nil {
		return err
	}
	copied, err := c.in.recordIn(c.out, pos, c.newPackPos)
	if err != nil || copied.TID != old.TID {
		return err
	}
	source, err := c.in.sources.dataSource(old)
	if err != nil || copied.Size != source.Size {
		return err
	}
	// Compare the data, because several undos can give an object two records in one transaction.
	a, b := make([]byte, source.Size), make([]byte, source.Size)
	if err := osfile.ReadFull(c.in.f, a, source.Data()); err != nil {
		return c.in.s.ioError("read", err)
	}
	if err := osfile.ReadFull(c.out, b, copied.Data()); err != nil {
		return c.in.s.ioError("pack: read", err)
	}
	if bytes.Equal(a, b) {
		c.sel.kept[rec.Back] = pos
	}
	return nil
}

// packedPos returns the new position of the record of oid that was current at the pack time, which
// is the oldest in its chain.
func (c *packCopy) packedPos(oid storage.OID) (int64, error) {
	pos := c.index.Get(oid)
	for pos >= c.newPackPos {
		h, err := c.in.recordIn(c.out, pos, c.out.Pos())
		if err != nil {
			return 0, err
		}
		pos = h.Prev
	}
	return pos, nil
}

func (c *packCopy) writeRecordHeader(h *datafs.RecordHeader) {
	c.out.Append(datafs.AppendRecordHeader(c.scratch[:0], h))
}
