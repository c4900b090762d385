package filestorage

import (
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/storage"
)

// objectState is a revision of an object and the location of its data.
type objectState struct {
	datafs.RecordHeader                     // the revision; pos is 0 if there is none
	source              datafs.RecordHeader // the record with the data; size is 0 for a deletion
}

// stateOf returns the state of oid that the next transaction sees, which includes queued
// transactions (rule G4). The caller holds the commit lock.
func (s *Storage) stateOf(ctx context.Context, oid storage.OID) (objectState, error) {
	pos, end := s.positionOf(oid)
	if pos == 0 {
		return objectState{}, nil
	}
	return s.stateNearby(ctx, oid, pos, end)
}

// stateNearby is stateAt through the voter's window. Objects that change together were often written together before,
// so one read serves several.
func (s *Storage) stateNearby(ctx context.Context, oid storage.OID, pos, end int64) (objectState, error) {
	w := &s.voter.headers
	w.End = min(end, max((pos/datafs.MinWindowSize+1)*datafs.MinWindowSize, pos+datafs.MaxRecordHeaderLen))
	if b, err := w.At(pos, int(max(0, min(datafs.MaxRecordHeaderLen, end-pos)))); err == nil && len(b) >= datafs.RecordHeaderLen {
		if h, bad := datafs.ParseRecordHeader(b, pos, end); bad == nil && h.OID == oid && h.Size > 0 {
			return objectState{h, h}, nil
		}
	}
	return s.stateAt(ctx, oid, pos, end) // follows back pointers, and reports faults
}

// forgetHeaders makes stateOf read from the file again. Each vote and reservation starts with it. For mayRefuse, see voteReads.
func (s *Storage) forgetHeaders(ctx context.Context, mayRefuse bool) {
	v := &s.voter
	v.reads.begin(mayRefuse)
	v.view, v.headers.File = s.committerView(ctx, 0), &v.view
	v.headers.Discard()
}

// positionOf returns the position of the record that stateOf reads, or 0, and the end of the log.
func (s *Storage) positionOf(oid storage.OID) (pos, end int64) {
	if pos, end = s.queue.PositionOf(oid); pos != 0 {
		return pos, end
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.index.Get(oid), end
}

// committerView returns a view for the holder of the commit lock, under which the file cannot
// change before end.
func (s *Storage) committerView(ctx context.Context, end int64) view {
	return view{s: s, src: s.f, end: end, truncations: s.truncations.Load(), ctx: ctx, direct: true}
}

func (s *Storage) stateAt(ctx context.Context, oid storage.OID, pos, end int64) (objectState, error) {
	defer deadline.Report(ctx)
	sc := s.scratches.get()
	defer s.scratches.Put(sc)
	v, buf := s.committerView(ctx, end), sc.buf[:datafs.MaxRecordHeaderLen]
	h, b, err := v.recordAt(pos, end, oid, buf)
	if err != nil {
		return objectState{}, err
	}
	source, _, err := v.source(ctx, h, b, buf)
	return objectState{h, source}, err
}

// revisionOf returns the revision of oid that transaction tid wrote, or the zero state if there is
// none. pos is the position of the current record.
func (s *Storage) revisionOf(ctx context.Context, oid storage.OID, pos int64, tid storage.TID, end int64) (objectState, error) {
	v := s.committerView(ctx, end)
	h, err := v.recordOf(ctx, oid, pos, tid, make([]byte, datafs.MaxRecordHeaderLen))
	if err != nil {
		return objectState{}, err
	}
	if h.Pos != 0 {
		return s.stateAt(ctx, oid, h.Pos, end)
	}
	// A pack cuts the revision chain, but may keep an older record for a later back pointer.
	r, err := s.newLogReader(ctx)
	if err != nil {
		return objectState{}, err
	}
	defer r.close()
	h, err = r.findRecord(oid, tid)
	if err != nil || h.Pos == 0 {
		return objectState{}, err
	}
	return s.stateAt(ctx, oid, h.Pos, end)
}

// undo adds the records that undo transaction tid. It follows Python's _transactionalUndoRecord,
// but does not resolve conflicts.
func (p *pending) undo(ctx context.Context, tid storage.TID) error {
	r, err := p.t.s.newLogReader(ctx)
	if err != nil {
		return err
	}
	defer r.close()
	from := r.end
	if tid < p.lastUndone.tid && r.src.order.Load() == nil { // undos come newest first, so one search serves all
		from = p.lastUndone.pos
	}
	pos, err := r.undoable(tid, from)
	if err != nil {
		return err
	}
	p.lastUndone = seekPoint{tid, pos}
	records, err := r.lastRecords(pos)
	if err != nil {
		return err
	}
	p.records = slices.Grow(p.records, len(records))
	for _, target := range records {
		oid := target.OID
		cur, err := p.t.s.stateOf(ctx, oid)
		if err != nil {
			return err
		}
		deadline.Report(ctx)
		same, err := p.unchangedSince(ctx, cur, target)
		if err != nil {
			return err
		}
		if !same {
			return &storage.UndoError{TID: tid, OID: oid, Reason: "a later transaction changed the object"}
		}
		// Point back to the previous record. A pointer of 0 undoes the creation.
		p.put(pendingRecord{RecordHeader: datafs.RecordHeader{OID: oid, Prev: cur.Pos, Back: target.Prev}, undone: tid})
		p.changed = append(p.changed, oid)
	}
	return nil
}

// unchangedSince reports whether the object is still in the state of target, the record to undo.
// That holds if its latest record, staged or committed, is target, points back to it, or has the
// same data.
func (p *pending) unchangedSince(ctx context.Context, cur objectState, target datafs.RecordHeader) (bool, error) {
	s := p.t.s
	if cur.Pos == 0 {
		return false, nil
	}
	i, staged := p.find(target.OID)
	if !staged && (cur.Pos == target.Pos || cur.Back == target.Pos) {
		return true, nil
	}
	if staged && p.records[i].Back == target.Pos {
		return true, nil
	}
	undone, err := s.stateAt(ctx, target.OID, target.Pos, p.pos)
	if err != nil || undone.source.Size == 0 {
		return false, err // a deletion: the object may have existed in between
	}
	if staged && p.records[i].Size != 0 {
		return p.sameData(ctx, undone, p.records[i].body)
	}
	now := cur
	if staged {
		if p.records[i].Back == 0 {
			return false, nil
		}
		if now, err = s.stateAt(ctx, target.OID, p.records[i].Back, p.pos); err != nil {
			return false, err
		}
	}
	if now.source.Pos == undone.source.Pos {
		return true, nil
	}
	if now.source.Size != undone.source.Size {
		return false, nil
	}
	v := s.committerView(ctx, p.pos)
	data, err := v.bytesAt(now.source)
	if err != nil {
		return false, err
	}
	return p.sameData(ctx, undone, payload{data: data, size: int64(len(data))})
}

// undoable returns the position of transaction tid, or an *UndoError if it is missing or packed. It must
// precede the position from, after which no transaction is packed.
func (r *logReader) undoable(tid storage.TID, from int64) (int64, error) {
	// Search backwards, as Python does: if a pack has covered the transaction, it or a later one
	// has StatusPacked.
	for pos := from; pos > datafs.MagicLen; {
		h, err := r.before(pos)
		if err != nil {
			return 0, err
		}
		switch {
		case h.Status == storage.StatusPacked:
			return 0, &storage.UndoError{TID: tid, Reason: "it is packed"}
		case h.TID < tid && !r.src.order.Load().affects(tid):
			return 0, &storage.UndoError{TID: tid, Reason: "there is no such transaction"}
		case h.TID == tid && h.Status == storage.StatusNormal:
			return h.Pos, nil
		}
		pos = h.Pos
	}
	return 0, &storage.UndoError{TID: tid, Reason: "there is no such transaction"}
}

// UndoLog lists the transactions that can be undone, newest first. It implements
// [storage.Undoer]. The list stops at the first packed transaction, because all earlier
// transactions are packed too.
func (s *Storage) UndoLog(ctx context.Context, skip, limit int, match func(storage.TxnInfo) bool) ([]storage.TxnInfo, error) {
	if skip < 0 || limit < 0 {
		return nil, &storage.InvalidError{Op: "undo log", Reason: "skip and limit must not be negative"}
	}
	r, err := s.newLogReader(ctx)
	if err != nil {
		return nil, err
	}
	defer r.close()
	var infos []storage.TxnInfo
	for pos := r.end; pos > datafs.MagicLen && len(infos) < limit; {
		h, err := r.before(pos)
		if err != nil {
			return nil, err
		}
		pos = h.Pos
		if h.Status == storage.StatusPacked {
			break
		}
		if h.Status != storage.StatusNormal {
			continue
		}
		info, err := r.info(h)
		if err != nil {
			return nil, err
		}
		switch {
		case match != nil && !match(info):
		case skip > 0:
			skip--
		default:
			infos = append(infos, info)
		}
	}
	return infos, nil
}

func (r *logReader) info(h datafs.TxnHeader) (info storage.TxnInfo, err error) {
	err = r.step(func() (*datafs.Defect, error) {
		var err error
		if info.Meta, err = r.tail.Meta(h); err != nil {
			return nil, err
		}
		info.Status = h.Status
		return nil, nil
	})
	info.Size = h.Length - int64(h.ExtLen-len(info.Extension)) // without the footer, to match other replicas
	return info, err
}
