package filestorage

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"slices"
	"sort"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// write appends b to the new file. Errors are reported by Flush.
func (s *salvager) write(b []byte) {
	_, _ = s.b.Write(b)
	s.at += int64(len(b))
}

// emptyTxn is a transaction without records that was written after the last one with records. Only
// its neighbors show whether its tid is valid, and damage may have hidden them.
type emptyTxn struct {
	old             txnHeader
	at              int64 // position in the new file
	wrote, greatest storage.TID
}

// dropOutOfOrder removes the trailing empty transactions that are out of order relative to the next
// transaction, tid.
func (s *salvager) dropOutOfOrder(tid storage.TID) error {
	if len(s.empty) == 0 || tid <= s.empty[0].wrote {
		return nil
	}
	i := slices.IndexFunc(s.empty, func(b emptyTxn) bool { return b.old.tid >= tid })
	if i < 0 {
		return nil
	}
	s.lastWritten, s.greatest = s.empty[i].wrote, s.empty[i].greatest
	if err := s.truncate(s.empty[i].at); err != nil {
		return err
	}
	for _, b := range s.empty[i:] {
		s.report.Transactions--
		s.lose(Finding{Offset: b.old.pos, Length: b.old.next() - b.old.pos, TID: b.old.tid, Text: reasonOutOfOrder})
	}
	s.empty = s.empty[:i]
	return nil
}

// truncate truncates the new file at offset at.
func (s *salvager) truncate(at int64) error {
	if err := s.b.Flush(); err != nil {
		return err
	}
	s.at = at
	if err := s.out.Truncate(at); err != nil {
		return err
	}
	_, err := s.out.Seek(at, io.SeekStart)
	return err
}

// begin writes the header of a transaction whose header in the old file was old.
func (s *salvager) begin(old txnHeader, meta *storage.Meta) error {
	if err := s.dropOutOfOrder(meta.TID); err != nil {
		return err
	}
	switch old.status {
	case storage.StatusNormal, storage.StatusPacked:
		meta.Status = old.status
	default:
		meta.Status = storage.StatusNormal
	}
	s.lostBefore = s.report.LostBytes
	length := old.length - int64(old.extLen-len(meta.Extension)) // the copy has no checksums
	s.txn = txnHeader{pos: s.at, tid: meta.TID, status: meta.Status, length: length}
	s.oldPos = old.pos
	s.undo, s.undoMove, s.kept, s.dropped = s.undo[:0], slices.Clone(s.moved[max(0, len(s.moved)-1):]), 0, 0
	s.undoLen = len(s.moved)
	if s.blobs != nil {
		s.blobs.pending = s.blobs.pending[:0]
	}
	s.write(appendTxnHeader(nil, meta.Status, length, meta))
	return nil
}

// finish completes the transaction, or rolls it back if too little of it was readable.
func (s *salvager) finish(ctx context.Context) error {
	if s.dropped > 0 && (s.kept == 0 || s.opts.WholeOnly) {
		return s.rollBack()
	}
	length := s.at - s.txn.pos
	s.write(appendLength(nil, length))
	if s.kept > 0 {
		s.empty = s.empty[:0]
	} else {
		old := s.txn
		old.pos = s.oldPos
		s.empty = append(s.empty, emptyTxn{old, s.txn.pos, s.lastWritten, s.greatest})
	}
	s.lastWritten, s.greatest = s.txn.tid, max(s.greatest, s.txn.tid)
	s.report.Transactions++
	s.report.Records += int64(s.kept)
	if err := s.linkBlobs(ctx); err != nil {
		return err
	}
	if length == s.txn.length {
		return nil
	}
	if err := s.b.Flush(); err != nil {
		return err
	}
	_, err := s.out.WriteAt(binary.BigEndian.AppendUint64(nil, uint64(length)), s.txn.pos+8)
	return err
}

// rollBack removes the transaction being written.
func (s *salvager) rollBack() error {
	if s.txn.length > 0 {
		s.report.LostBytes = s.lostBefore // avoid counting its parts twice
		s.lose(Finding{Offset: s.oldPos, Length: s.txn.length + trailerLen, TID: s.txn.tid, Text: "a damaged transaction"})
	}
	for _, e := range slices.Backward(s.undo) {
		s.loseObject(recordHeader{pos: s.oldPos, oid: e.OID, tid: s.txn.tid}, "a revision of the object, in a damaged transaction")
		if e.Pos == 0 {
			s.index.Remove(e.OID)
		} else {
			s.index.Set(e.OID, e.Pos)
		}
	}
	s.moved = append(s.moved[:s.undoLen-len(s.undoMove)], s.undoMove...)
	s.gap = true
	return s.truncate(s.txn.pos)
}

// record copies a record of the old file if its data is readable.
func (s *salvager) record(ctx context.Context, it *recordSpan) error {
	rec := recordHeader{pos: s.at, oid: it.oid, tid: s.txn.tid, prev: s.index.Get(it.oid), txn: s.txn.pos, size: it.size}
	if it.prev == 0 && s.txn.status == storage.StatusPacked {
		rec.prev = 0 // as a pack writes it
	}
	if to := s.movedTo(it.prev); to != 0 && to != rec.prev && rec.prev < s.txn.pos {
		s.found(Finding{Kind: kindPrevious, Offset: it.pos, Length: it.length(), TID: it.tid, OID: it.oid, Object: true,
			Text: "previous-record pointer is wrong, or the record belongs to another object"})
	}
	source := it.recordHeader
	switch {
	case it.size > 0, s.sectors.isBad(it.pos, it.next):
		ok, err := s.readable(source)
		if err != nil {
			return err
		}
		if !ok {
			s.dropped++
			s.report.LostBytes += it.length()
			reason := "its data is not a valid pair of pickles"
			if s.sectors.isBad(it.pos, it.next) {
				reason = "a part of it is in a bad sector"
			}
			s.loseObject(it.recordHeader, "a revision of the object: "+reason)
			return nil
		}
	case it.back != 0 || it.badBack:
		var err error
		if rec.back, source, err = s.pointer(ctx, it); err != nil {
			return err
		}
		if rec.size = source.size; rec.back == 0 && rec.size == 0 && source.pos == 0 || s.emptied[it.back] {
			s.emptied[it.pos] = true
			s.loseObject(it.recordHeader, "the object's data, which this record reuses from a lost record: the object no longer exists")
		}
	}
	s.write(appendRecordHeader(nil, &rec))
	if rec.size > 0 {
		if err := s.copyData(source); err != nil {
			return err
		}
	}
	if s.blobs != nil && (rec.size > 0 || rec.back != 0) {
		if err := s.blobOf(ctx, it); err != nil {
			return err
		}
	}
	s.kept++
	s.undo = append(s.undo, oidindex.Entry{OID: rec.oid, Pos: s.index.Get(rec.oid)})
	s.index.Set(rec.oid, rec.pos)
	s.recordMove(it.pos, it.next, rec.pos)
	return nil
}

// pointer translates a record's back pointer. If the target was copied, it returns the new
// position. Otherwise it returns the old record that holds the data, whose size is 0 for a deletion
// and whose position is 0 if the data is lost.
func (s *salvager) pointer(ctx context.Context, it *recordSpan) (back int64, source recordHeader, err error) {
	if it.badBack {
		return 0, recordHeader{}, nil
	}
	_, bad, err := s.headerAt(it.back, it.oid, it.tid)
	if err != nil {
		return 0, recordHeader{}, err
	}
	if bad != "" {
		s.found(Finding{Kind: kindBack, Offset: it.pos, TID: it.tid, OID: it.oid, Object: true, Text: bad})
		return 0, recordHeader{}, nil
	}
	if to := s.movedTo(it.back); to != 0 {
		return to, recordHeader{}, nil
	}
	source, bad, err = s.dataOf(ctx, it.recordHeader)
	if bad != "" || err != nil {
		return 0, recordHeader{}, err
	}
	if source.size > 0 {
		ok, err := s.readable(source)
		if !ok || err != nil {
			return 0, recordHeader{}, err
		}
	}
	return 0, source, nil
}

// copyData writes the data of rec, from s.data if readable has loaded it.
func (s *salvager) copyData(rec recordHeader) error {
	if len(s.data) > 0 {
		s.write(s.data)
		return nil
	}
	n, err := io.Copy(s.b, io.NewSectionReader(s.sectors, rec.data(), rec.size))
	s.at += n
	switch {
	case err != nil:
	case n != rec.size:
		err = io.ErrUnexpectedEOF
	case s.sectors.isBad(rec.pos, rec.next()):
		err = fmt.Errorf("a sector of the record at offset %d has failed during the copy", rec.pos)
	}
	return err
}

// recordMove remembers that the record between from and to was copied to pos.
func (s *salvager) recordMove(from, to, pos int64) {
	if n := len(s.moved); n > 0 && !s.gap && s.moved[n-1].delta == pos-from && s.moved[n-1].to <= from {
		s.moved[n-1].to = to
		return
	}
	s.moved = append(s.moved, movedRange{from, to, pos - from})
	s.gap = false
}

// movedTo returns the new position of the record at pos, or 0 if it was not copied.
func (s *salvager) movedTo(pos int64) int64 {
	i := sort.Search(len(s.moved), func(i int) bool { return s.moved[i].to > pos })
	if i == len(s.moved) || pos < s.moved[i].from {
		return 0
	}
	return pos + s.moved[i].delta
}

// blobSalvage transfers blobs to a new directory.
type blobSalvage struct {
	*blobstore.Salvage
	pending []salvagedBlob // blobs of the transaction being written
}

// salvagedBlob is the blob of a copied record.
type salvagedBlob struct {
	name    blobstore.Name
	from    storage.TID // names the file in the old directory
	pos     int64       // of the old record
	missing *Finding    // set if there is no such file
}

// newBlobSalvage creates opts.FreshBlobDir with the layout of the old directory. It returns nil if
// opts names no blobs.
func newBlobSalvage(opts *InspectOptions) (*blobSalvage, error) {
	if opts.FreshBlobDir == "" && opts.BlobDir == "" && opts.BlobFile == nil {
		return nil, nil
	}
	salvage, err := blobstore.NewSalvage(opts.BlobDir, opts.BlobFile, opts.FreshBlobDir)
	if err != nil {
		return nil, err
	}
	return &blobSalvage{Salvage: salvage}, nil
}

// remove removes the new directory after an error.
func (b *blobSalvage) remove() error {
	if b == nil {
		return nil
	}
	return b.Discard()
}

// blobOf finds the blob of a copied record. The file is normally named after the transaction's tid,
// but the record's tid is tried too, in case they differ.
func (s *salvager) blobOf(ctx context.Context, it *recordSpan) error {
	b := s.blobs
	name := blobstore.Name{OID: it.oid, TID: s.txn.tid}
	if b.MayHave(it.oid) {
		for _, tid := range []storage.TID{s.txn.tid, it.tid} {
			if b.Source(it.oid, tid) == "" {
				return nil
			}
			err := b.Source.Stat(it.oid, tid)
			if err == nil {
				b.pending = append(b.pending, salvagedBlob{name: name, from: tid, pos: it.pos})
				return nil
			}
			if !isMissing(err) && !osfile.IsBadSector(err) {
				return err
			}
		}
	}
	is, err := s.isBlob(ctx, it)
	if is {
		b.pending = append(b.pending, salvagedBlob{name: name, missing: &Finding{
			Kind: kindBlob, Offset: it.pos, TID: s.txn.tid, OID: it.oid, Object: true,
			Text: "blob file is missing; the record was copied without it",
		}})
	}
	return err
}

// isBlob reports whether the record is of the blob class.
func (s *salvager) isBlob(ctx context.Context, it *recordSpan) (bool, error) {
	source, bad, err := s.dataOf(ctx, it.recordHeader)
	if bad != "" || err != nil || source.size == 0 || source.size > maxBlobRecord {
		return false, err
	}
	if err := s.load(source, source.size); err != nil {
		return false, err
	}
	return s.blobs.Source.Needs(it.oid, it.tid, s.data), nil
}

// linkBlobs links the blobs of a completed transaction into the new directory.
func (s *salvager) linkBlobs(ctx context.Context) error {
	if s.blobs == nil {
		return nil
	}
	for _, b := range s.blobs.pending {
		if b.missing != nil {
			s.found(*b.missing)
			continue
		}
		path := s.blobs.Source(b.name.OID, b.from)
		switch damaged, err := s.blobs.Transfer(ctx, b.from, b.name); {
		case err == nil:
			if s.report.Blobs++; damaged {
				s.found(Finding{Kind: kindBlob, Offset: b.pos, TID: b.name.TID, OID: b.name.OID, Object: true,
					Text: "blob file " + path + " fails its checksum, and so does the copy"})
			}
		case osfile.IsBadSector(err) && hasBadSector(path): // otherwise the new disk has failed
			s.found(Finding{Kind: kindBlob, Offset: b.pos, TID: b.name.TID, OID: b.name.OID, Object: true,
				Text: "blob file " + path + " has a bad sector; the record was copied without it"})
		default:
			return err
		}
	}
	s.blobs.pending = s.blobs.pending[:0]
	return nil
}

// hasBadSector reports whether the disk fails to read the file at path.
func hasBadSector(path string) bool {
	f, err := os.Open(path)
	if err == nil {
		defer f.Close()
		_, err = io.Copy(io.Discard, f)
	}
	return osfile.IsBadSector(err)
}
