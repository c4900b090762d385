package offline

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"sort"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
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
	old             datafs.TxnHeader
	at              int64 // position in the new file
	wrote, greatest storage.TID
}

// dropOutOfOrder removes the trailing empty transactions that are out of order relative to the next
// transaction, tid.
func (s *salvager) dropOutOfOrder(tid storage.TID) error {
	if len(s.empty) == 0 || tid <= s.empty[0].wrote {
		return nil
	}
	i := slices.IndexFunc(s.empty, func(b emptyTxn) bool { return b.old.TID >= tid })
	if i < 0 {
		return nil
	}
	s.lastWritten, s.greatest = s.empty[i].wrote, s.empty[i].greatest
	if err := s.truncate(s.empty[i].at); err != nil {
		return err
	}
	for _, b := range s.empty[i:] {
		s.report.Transactions--
		s.lose(Finding{Offset: b.old.Pos, Length: b.old.Next() - b.old.Pos, TID: b.old.TID, Text: reasonOutOfOrder})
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
func (s *salvager) begin(old datafs.TxnHeader, meta *storage.Meta) error {
	if err := s.dropOutOfOrder(meta.TID); err != nil {
		return err
	}
	switch old.Status {
	case storage.StatusNormal, storage.StatusPacked:
		meta.Status = old.Status
	default:
		meta.Status = storage.StatusNormal
	}
	s.lostBefore = s.report.LostBytes
	length := old.Length - int64(old.ExtLen-len(meta.Extension)) // the copy has no checksums
	s.txn = datafs.TxnHeader{Pos: s.at, TID: meta.TID, Status: meta.Status, Length: length}
	s.oldPos = old.Pos
	s.undo = s.undo[:0]
	s.undoMove = slices.Clone(s.moved[max(0, len(s.moved)-1):])
	s.kept = 0
	s.dropped = 0
	s.undoLen = len(s.moved)
	if s.blobs != nil {
		s.blobs.pending = s.blobs.pending[:0]
	}
	s.write(datafs.AppendTxnHeader(nil, meta.Status, length, meta))
	return nil
}

// finish completes the transaction, or rolls it back if too little of it was readable.
func (s *salvager) finish(ctx context.Context) error {
	if s.dropped > 0 && (s.kept == 0 || s.opts.WholeOnly) {
		return s.rollBack()
	}
	length := s.at - s.txn.Pos
	s.write(datafs.AppendLength(nil, length))
	if s.kept > 0 {
		s.empty = s.empty[:0]
	} else {
		old := s.txn
		old.Pos = s.oldPos
		s.empty = append(s.empty, emptyTxn{old, s.txn.Pos, s.lastWritten, s.greatest})
	}
	s.lastWritten, s.greatest = s.txn.TID, max(s.greatest, s.txn.TID)
	s.report.Transactions++
	s.report.Records += int64(s.kept)
	if err := s.linkBlobs(ctx); err != nil {
		return err
	}
	if length == s.txn.Length {
		return nil
	}
	if err := s.b.Flush(); err != nil {
		return err
	}
	_, err := s.out.WriteAt(binary.BigEndian.AppendUint64(nil, uint64(length)), s.txn.Pos+8)
	return err
}

// rollBack removes the transaction being written.
func (s *salvager) rollBack() error {
	if s.txn.Length > 0 {
		s.report.LostBytes = s.lostBefore // avoid counting its parts twice
		s.lose(Finding{Offset: s.oldPos, Length: s.txn.Length + datafs.TrailerLen, TID: s.txn.TID, Text: "a damaged transaction"})
	}
	for _, e := range slices.Backward(s.undo) {
		s.loseObject(datafs.RecordHeader{Pos: s.oldPos, OID: e.OID, TID: s.txn.TID}, "a revision of the object, in a damaged transaction")
		if e.Pos == 0 {
			s.index.Remove(e.OID)
		} else {
			s.index.Set(e.OID, e.Pos)
		}
	}
	s.moved = append(s.moved[:s.undoLen-len(s.undoMove)], s.undoMove...)
	s.gap = true
	return s.truncate(s.txn.Pos)
}

// record copies a record of the old file if its data is readable.
func (s *salvager) record(ctx context.Context, it *recordSpan) error {
	rec := datafs.RecordHeader{Pos: s.at, OID: it.OID, TID: s.txn.TID, Prev: s.index.Get(it.OID), Txn: s.txn.Pos, Size: it.Size}
	if it.Prev == 0 && s.txn.Status == storage.StatusPacked {
		rec.Prev = 0 // as a pack writes it
	}
	if to := s.movedTo(it.Prev); to != 0 && to != rec.Prev && rec.Prev < s.txn.Pos {
		s.found(Finding{Kind: kindPrevious, Offset: it.Pos, Length: it.Length(), TID: it.TID, OID: it.OID, Object: true,
			Text: "previous-record pointer is wrong, or the record belongs to another object"})
	}
	source := it.RecordHeader
	switch {
	case it.Size > 0, s.sectors.isBad(it.Pos, it.next):
		ok, err := s.readable(source)
		if err != nil {
			return err
		}
		if !ok {
			s.dropped++
			s.report.LostBytes += it.Length()
			reason := "its data is not a valid pair of pickles"
			if s.sectors.isBad(it.Pos, it.next) {
				reason = "a part of it is in a bad sector"
			}
			s.loseObject(it.RecordHeader, "a revision of the object: "+reason)
			return nil
		}
	case it.Back != 0 || it.badBack:
		var err error
		if rec.Back, source, err = s.pointer(ctx, it); err != nil {
			return err
		}
		if rec.Size = source.Size; rec.Back == 0 && rec.Size == 0 && source.Pos == 0 || s.emptied[it.Back] {
			s.emptied[it.Pos] = true
			s.loseObject(it.RecordHeader, "the object's data, which this record reuses from a lost record: the object no longer exists")
		}
	}
	s.write(datafs.AppendRecordHeader(nil, &rec))
	if rec.Size > 0 {
		if err := s.copyData(source); err != nil {
			return err
		}
	}
	if s.blobs != nil && (rec.Size > 0 || rec.Back != 0) {
		if err := s.blobOf(ctx, it); err != nil {
			return err
		}
	}
	s.kept++
	s.undo = append(s.undo, oidindex.Entry{OID: rec.OID, Pos: s.index.Get(rec.OID)})
	s.index.Set(rec.OID, rec.Pos)
	s.recordMove(it.Pos, it.next, rec.Pos)
	return nil
}

// pointer translates a record's back pointer. If the target was copied, it returns the new
// position. Otherwise it returns the old record that holds the data, whose size is 0 for a deletion
// and whose position is 0 if the data is lost.
func (s *salvager) pointer(ctx context.Context, it *recordSpan) (back int64, source datafs.RecordHeader, err error) {
	if it.badBack {
		return 0, datafs.RecordHeader{}, nil
	}
	_, bad, err := s.headerAt(it.Back, it.OID, it.TID)
	if err != nil {
		return 0, datafs.RecordHeader{}, err
	}
	if bad != "" {
		s.found(Finding{Kind: kindBack, Offset: it.Pos, TID: it.TID, OID: it.OID, Object: true, Text: bad})
		return 0, datafs.RecordHeader{}, nil
	}
	if to := s.movedTo(it.Back); to != 0 {
		return to, datafs.RecordHeader{}, nil
	}
	source, bad, err = s.dataOf(ctx, it.RecordHeader)
	if bad != "" || err != nil {
		return 0, datafs.RecordHeader{}, err
	}
	if source.Size > 0 {
		ok, err := s.readable(source)
		if !ok || err != nil {
			return 0, datafs.RecordHeader{}, err
		}
	}
	return 0, source, nil
}

// copyData writes the data of rec, from s.data if readable has loaded it.
func (s *salvager) copyData(rec datafs.RecordHeader) error {
	if len(s.data) > 0 {
		s.write(s.data)
		return nil
	}
	n, err := io.Copy(s.b, io.NewSectionReader(s.sectors, rec.Data(), rec.Size))
	s.at += n
	switch {
	case err != nil:
	case n != rec.Size:
		err = io.ErrUnexpectedEOF
	case s.sectors.isBad(rec.Pos, rec.Next()):
		err = fmt.Errorf("a sector of the record at offset %d has failed during the copy", rec.Pos)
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
func newBlobSalvage(opts *Options) (*blobSalvage, error) {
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
	name := blobstore.Name{OID: it.OID, TID: s.txn.TID}
	if b.MayHave(it.OID) {
		for _, tid := range []storage.TID{s.txn.TID, it.TID} {
			if b.Source(it.OID, tid) == "" {
				return nil
			}
			err := b.Source.Stat(it.OID, tid)
			if err == nil {
				b.pending = append(b.pending, salvagedBlob{name: name, from: tid, pos: it.Pos})
				return nil
			}
			if !errors.Is(err, fs.ErrNotExist) && !osfile.IsBadSector(err) {
				return err
			}
		}
	}
	is, err := s.isBlob(ctx, it)
	if is {
		b.pending = append(b.pending, salvagedBlob{name: name, missing: &Finding{
			Kind: kindBlob, Offset: it.Pos, TID: s.txn.TID, OID: it.OID, Object: true,
			Text: "blob file is missing; the record was copied without it",
		}})
	}
	return err
}

// isBlob reports whether the record is of the blob class.
func (s *salvager) isBlob(ctx context.Context, it *recordSpan) (bool, error) {
	source, bad, err := s.dataOf(ctx, it.RecordHeader)
	if bad != "" || err != nil || source.Size == 0 || source.Size > datafs.MaxBlobRecord {
		return false, err
	}
	if err := s.load(source, source.Size); err != nil {
		return false, err
	}
	return s.blobs.Source.Needs(it.OID, it.TID, s.data), nil
}

// linkBlobs links the blobs of a completed transaction into the new directory.
func (s *salvager) linkBlobs(ctx context.Context) error {
	if s.blobs == nil {
		return nil
	}
	linked := make(map[blobstore.Name]bool) // runzeo writes two records for each blob
	for _, b := range s.blobs.pending {
		if linked[b.name] {
			continue
		}
		linked[b.name] = true
		if b.missing != nil {
			s.found(*b.missing)
			continue
		}
		path := s.blobs.Source(b.name.OID, b.from)
		switch damaged, err := s.blobs.Transfer(ctx, b.from, b.name); {
		case err == nil:
			s.report.Blobs++
			if damaged {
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
