package filestorage

import (
	"errors"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/storage"
)

// No sums vouch for a log that another program has written, so the source of a byte copy examines it (rule V19). Any byte
// copy checks the structure, the back pointers and the checksums. This file adds what a copy by records would check or
// write anew, and the index, which only a verification would compare.

// maxRereadFactor bounds the part of such a log that is read again to resume a copy, as a multiple of the missing
// part. Beyond that, records restore the redundancy sooner.
const maxRereadFactor = 4

// examiner is the state of the examination, which always begins with the first transaction.
type examiner struct {
	order  *logReader      // for the check of the tids, which may read anywhere
	latest *oidindex.Index // of the records so far
	// The records that follow, and their previous-record pointers. Lookups are faster in a batch.
	batch []oidindex.Entry
	prevs []int64
	// skipped receives the bytes while they are those that the target should already have.
	skipped *logfile.Digester
}

// shouldExamine reports whether data without sums follows after, and an examination is the quickest way to copy it.
func (b *byteReader) shouldExamine(after native.Prefix) bool {
	if b.s.peers == nil || b.src.order.Load() != nil || after.End < datafs.MagicLen || !b.src.Coverage().UncomparedImport {
		return false
	}
	if after.End > maxRereadFactor*(b.end-after.End) || b.src.FirstUncovered(after.End, b.end) == b.end {
		return false
	}
	mayMatch := false
	err := b.step(func() (_ *datafs.Defect, err error) {
		mayMatch, err = endsWith(b.w.File, after.End, after.Last)
		return nil, err
	})
	return mayMatch && err == nil
}

// examineAll yields the log that follows after, up to its first flaw.
func (b *byteReader) examineAll(after native.Prefix) error {
	order, err := b.s.newLogReader(b.ctx)
	if err != nil {
		return err
	}
	defer order.close()
	if order.src != b.src { // a pack has intervened
		return nil
	}
	x := &examiner{order: order, latest: oidindex.New(), skipped: logfile.NewDigester()}
	b.examiner = x
	b.sent = datafs.MagicLen
	b.pos = datafs.MagicLen
	b.tid = 0
	if err := b.readUpTo(after.End); err != nil || (native.Prefix{End: b.pos, Last: b.tid, Digest: x.skipped.Sum()}) != after {
		return err
	}
	x.skipped = nil
	b.src.secondRead.Store(&secondRead{sums: b.src.NewTentative()})
	if err := b.readUpTo(b.end); err != nil || b.tid < min(b.through, b.last) {
		return err
	}
	b.src.examined.Store(b.indexMatches())
	return nil
}

// skips reports whether the target has the transactions that are being read.
func (b *byteReader) skips() bool { return b.examiner != nil && b.examiner.skipped != nil }

// isInOrder adds the transaction h to the check of the tids, and reports whether they may still all increase.
func (b *byteReader) isInOrder(h datafs.TxnHeader) (bool, error) {
	if b.examiner == nil {
		return true, nil
	}
	if err := b.buffer(min(h.Next()-h.Pos, h.HeaderLen()+datafs.MaxRecordHeaderLen)); err != nil {
		return false, err
	}
	if err := b.examiner.order.checkTID(h, &b.w); err != nil && !errors.Is(err, errOrderLearned) {
		return false, b.unlessFlaw(err)
	}
	return b.src.order.Load() == nil, nil
}

// unlessFlaw returns err, unless it only ends the examination. The copy by records reports a flaw that it cannot pass.
func (b *byteReader) unlessFlaw(err error) error {
	if b.examiner != nil && isCorrupt(err) {
		return nil
	}
	return err
}

// examineRecord adds the next record of the transaction h. A defect shows at its last record, or earlier.
func (b *byteReader) examineRecord(h *datafs.TxnHeader, rec *datafs.RecordHeader) (bad *datafs.Defect, err error) {
	x := b.examiner
	x.batch, x.prevs = append(x.batch, oidindex.Entry{OID: rec.OID, Pos: rec.Pos}), append(x.prevs, rec.Prev)
	if len(x.batch) < oidindex.WarmBatch && rec.Next() < h.End() {
		return nil, nil
	}
	x.latest.Warm(x.batch)
	for i := 0; i < len(x.batch) && bad == nil && err == nil; i++ {
		bad, err = b.checkPrevious(h, x.batch[i], x.prevs[i])
	}
	x.batch, x.prevs = x.batch[:0], x.prevs[:0]
	return bad, err
}

// checkPrevious checks prev, the previous-record pointer of rec.
func (b *byteReader) checkPrevious(h *datafs.TxnHeader, rec oidindex.Entry, prev int64) (*datafs.Defect, error) {
	previous := b.examiner.latest.Get(rec.OID)
	b.examiner.latest.Set(rec.OID, rec.Pos)
	if prev == previous || prev == 0 && h.Status == storage.StatusPacked {
		return nil, nil
	}
	if previous > h.Pos { // Python's records of one object in one transaction share their predecessor
		if sibling, bad, err := b.w.Record(previous, *h); bad != nil || err != nil || sibling.Prev == prev {
			return bad, err
		}
	}
	return &datafs.Defect{Pos: rec.Pos, OID: rec.OID, TID: h.TID, Reason: "record does not point to the object's previous revision"}, nil
}

// indexMatches reports whether the storage's index leads to the last examined record of each object, and to no other.
func (b *byteReader) indexMatches() bool {
	latest, found := b.examiner.latest, 0
	batch := make([]oidindex.Entry, 0, oidBatch)
	for from := storage.OID(0); ; from = batch[oidBatch-1].OID + 1 {
		batch = b.entriesFrom(from, batch[:0])
		for _, e := range batch {
			pos, err := b.lastExamined(e)
			if err != nil || pos != latest.Get(e.OID) {
				return false
			}
			if pos != 0 {
				found++
			}
		}
		deadline.Report(b.ctx)
		if len(batch) < oidBatch || batch[oidBatch-1].OID == maxOID {
			return found == latest.Len()
		}
	}
}

// entriesFrom appends up to oidBatch entries of the index, unless that now belongs to another file.
func (b *byteReader) entriesFrom(from storage.OID, batch []oidindex.Entry) []oidindex.Entry {
	b.s.rlockSorted()
	defer b.s.mu.RUnlock()
	if b.s.closed || b.s.f != b.src {
		return nil
	}
	b.end = b.s.end
	for e := range b.s.index.From(from) {
		if batch = append(batch, e); len(batch) == oidBatch {
			break
		}
	}
	return batch
}

// lastExamined follows an entry of the index back through the commits that the examination has not seen.
func (b *byteReader) lastExamined(e oidindex.Entry) (_ int64, err error) {
	for e.Pos >= b.pos && err == nil {
		err = b.step(func() (*datafs.Defect, error) {
			rec, _, err := b.recordAt(e.Pos, b.end, e.OID, make([]byte, datafs.MaxRecordHeaderLen))
			e.Pos = rec.Prev
			return nil, err
		})
		deadline.Report(b.ctx)
	}
	return e.Pos, err
}
