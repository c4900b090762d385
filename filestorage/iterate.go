package filestorage

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// Iterate yields transactions in file order. It implements [storage.Storage]. If
// [Storage.TruncateAfter] removes transactions concurrently, the iteration ends with a
// [*storage.TIDOrderError], because transactions already yielded may no longer be in the
// file.
//
// A transaction that fails its checksum is yielded with an additional key in its extension,
// "zeoraid.damaged." and the tid, so that its copies count as damaged too.
func (s *Storage) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		r, err := s.newLogReader(ctx)
		if err != nil {
			yield(nil, err)
			return
		}
		defer r.close()
		r.verify, r.ignoreBlobs = checksum.IsVerifying(ctx), loadhint.IgnoresBlobs(ctx)
		r.examines, r.salvage = r.verify || !loadhint.ReadsHeadersOnly(ctx), checksum.IsSalvaging(ctx)
		r.intact = s.blobs != nil && !r.ignoreBlobs && loadhint.NeedsIntactRecords(ctx)
		pos, err := r.find(from)
		switch {
		case !isUnreadable(err) || r.src.order.Load() != nil:
		case heal.IsConfined(err) && heal.IsDirect(ctx): // a verification continues behind the block (rule Q13)
			if behind, failure := r.findAmidDamage(from); !isCorrupt(failure) {
				pos, err = behind, failure
			}
		case heal.ModeOf(ctx) != heal.Repairing:
			pos, err = r.findAmidDamage(from)
		}
		if err != nil {
			yield(nil, err)
			return
		}
		mayCopy := from != through && !r.ignoreBlobs && !loadhint.ReadsHeadersOnly(ctx)
		if mayCopy {
			r.resumeFilter(pos)
		}
		if complete := r.transactions(pos, through, yield); mayCopy && !complete {
			r.parkFilter(pos)
		}
	}
}

// transactions yields the transactions from pos on, and reports whether it has reached through or the
// end of the log.
func (r *logReader) transactions(pos int64, through storage.TID, yield func(*storage.Transaction, error) bool) bool {
	for pos < r.end {
		txn, next, err := r.transaction(pos)
		if isCorrupt(err) && r.skipsLostHeaders() {
			if pos, err = r.afterLostHeader(pos); err == nil {
				continue
			}
		}
		switch {
		case err != nil:
			yield(nil, err)
			return false
		case txn.TID > through:
			return true
		case txn.Status != datafs.StatusUndone && !yield(txn, nil):
			return false
		case txn.TID == through:
			return true
		}
		pos = next
	}
	return true
}

// logReader reads the transactions that were published when it was created. It is not safe for
// concurrent use. Storage.Close waits for its current step, but not for the reader itself.
type logReader struct {
	view
	last        storage.TID
	deferred    []logfile.Txn
	pass        *logfile.Pass // nil unless the reads are direct
	ownPass     *logfile.Pass // to be released; may be nil
	w           datafs.Window
	tail        datafs.Window    // reads backwards
	batch       []storage.Record // reused by readBatch
	slab        []byte           // memory for the data of the next small records
	blobs       logFilter        // see filterAt
	ignoreBlobs bool             // see attachBlob
	intact      bool             // see yieldIntact
	verify      bool             // whether a damaged transaction is an error
	examines    bool             // whether to look for damage
	salvage     bool             // see checksum.Salvaging
	salvaged    int64            // position of the damaged transaction that is being salvaged
	sources     map[int64]bool   // whether the transactions that back pointers have led to are damaged
	seekGen     int              // generation for seekIndex.add
	check       *orderCheck      // nil if the order of the tids was known when the reader was created, or is now
	noted       int64            // position of the last seek point that the reader has offered
}

// addSeekPoint offers the transaction h to the seek index, unless it is close to the last one.
func (r *logReader) addSeekPoint(h datafs.TxnHeader) {
	if r.src.order.Load() != nil {
		return // tids do not increase with the position
	}
	if d := h.Pos - r.noted; d < seekSpacing && d > -seekSpacing {
		return
	}
	r.noted = h.Pos
	r.src.seeks.add(h.TID, h.Pos, r.seekGen)
}

// newLogReader returns a reader that pins the current file until it is closed.
func (s *Storage) newLogReader(ctx context.Context) (*logReader, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil, storage.ErrClosed
	}
	src := s.pinLocked()
	v, f := s.viewLocked(ctx), src.Scanner(ctx)
	pass, ownsPass := v.directPass()
	if pass != nil {
		f = pass.Scanner(ctx)
	}
	var own *logfile.Pass
	if ownsPass {
		own = pass
	} else if pass == nil && loadhint.JobOf(ctx) != nil {
		own = src.NewPass()
		f = own.JobScanner(ctx)
	}
	return &logReader{
		view: v, last: s.last, deferred: v.unwrittenStatuses(), pass: pass, ownPass: own,
		w: datafs.Window{File: f, End: v.end, Grows: true}, tail: datafs.Window{File: f, End: v.end, Grows: true, Backward: true},
		seekGen: src.seeks.generation(), check: src.check.Load(),
	}, nil
}

// directPass returns nil unless the reads of v are direct. The readers of a verification share the pass of its
// inventory. That of an older inventory may have been read before the verification began.
func (v *view) directPass() (_ *logfile.Pass, isNew bool) {
	if !heal.IsDirect(v.ctx) {
		return nil, false
	}
	if all := v.s.openInventories(); len(all) > 0 && all[len(all)-1].appliesTo(v) {
		return all[len(all)-1].pass, false
	}
	return v.src.NewPass(), true
}

func (r *logReader) close() {
	if r.ownPass != nil {
		r.ownPass.Release()
	}
	r.src.Unpin()
}

// step runs read, a short operation on the file, unless the storage is closed or truncated or the
// context is done.
func (r *logReader) step(read func() (*datafs.Defect, error)) error {
	if err := r.ctx.Err(); err != nil {
		return err
	}
	if err := r.s.enter(); err != nil {
		return err
	}
	defer r.s.calls.Done()
	bad, err := read()
	if r.s.truncations.Load() != r.truncations {
		r.s.mu.RLock()
		defer r.s.mu.RUnlock()
		return &storage.TIDOrderError{TID: r.last, Last: r.s.last}
	}
	return r.s.readError(bad, err)
}

// header reads the header of the transaction at pos.
func (r *logReader) header(pos int64) (h datafs.TxnHeader, err error) {
	err = r.step(func() (bad *datafs.Defect, err error) {
		h, bad, err = r.w.Header(pos)
		r.resolveStatus(&h)
		return bad, err
	})
	return h, err
}

// before reads the header of the transaction that ends at pos.
func (r *logReader) before(pos int64) (h datafs.TxnHeader, err error) {
	err = r.step(func() (bad *datafs.Defect, err error) {
		h, bad, err = r.tail.Before(pos)
		r.resolveStatus(&h)
		return bad, err
	})
	return h, err
}

// transaction returns the transaction at pos and the position of the next one.
func (r *logReader) transaction(pos int64) (txn *storage.Transaction, next int64, err error) {
	var h datafs.TxnHeader
	var meta storage.Meta
	err = r.step(func() (bad *datafs.Defect, err error) {
		if h, bad, err = r.w.Header(pos); bad != nil || err != nil {
			return bad, err
		}
		r.resolveStatus(&h)
		if h.Status == datafs.StatusCheckpoint {
			return &datafs.Defect{Pos: pos, TID: h.TID, Reason: "unfinished transaction before the end of the file"}, nil
		}
		if meta, err = r.w.Meta(h); err != nil {
			return nil, err
		}
		meta.Status = h.Status
		if !r.examines {
			return nil, nil
		}
		damaged, bad, err := r.examine(&h)
		if damaged && r.verify {
			return &datafs.Defect{Pos: pos, TID: h.TID, Reason: checksum.Mismatch}, nil
		}
		if damaged {
			meta.TID, meta.Extension = h.TID, checksum.MarkDamaged(uint64(h.TID), meta.Extension)
		}
		return bad, err
	})
	if err != nil {
		return nil, 0, err
	}
	if err := r.checkTID(h, &r.w); err != nil && !errors.Is(err, errOrderLearned) {
		return nil, 0, err
	}
	st := r.src.order.Load()
	if h.TID > r.last && st != nil && st.late {
		return nil, 0, r.s.uncovered("iterate", h.TID)
	}
	if h.TID > r.last && st == nil {
		return nil, 0, r.s.corrupt(&datafs.Defect{
			Pos:    h.Pos,
			TID:    h.TID,
			Reason: "transaction id is later than that of the last transaction",
		})
	}
	meta.StepsBack, meta.Python2 = st.affects(h.TID), r.s.python2.Load()
	r.addSeekPoint(h)
	r.sawTransaction(h)
	return &storage.Transaction{Meta: meta, Records: r.records(h)}, h.Next(), nil
}

// records yields the records of the transaction h, and then checks its trailer. It reads records in
// batches that share memory, because separate allocations and steps would take a third of the time.
func (r *logReader) records(h datafs.TxnHeader) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		batch := r.batch
		r.batch = nil // a nested iteration allocates its own
		defer func() { r.batch = batch }()
		for pos := h.Records(); pos < h.End(); {
			var err error
			batch, pos, err = r.readBatch(batch[:0], pos, h)
			if !r.yieldBatch(batch, h, yield) {
				return
			}
			if err != nil {
				yield(storage.Record{}, err)
				return
			}
		}
		err := r.step(func() (*datafs.Defect, error) { return r.w.Trailer(h) })
		if err != nil && !(h.Pos == r.salvaged && isCorrupt(err)) {
			yield(storage.Record{}, err)
		}
	}
}

// yieldBatch yields records of the transaction h with their blobs, and reports whether to continue.
func (r *logReader) yieldBatch(batch []storage.Record, h datafs.TxnHeader, yield func(storage.Record, error) bool) bool {
	if r.intact {
		return r.yieldIntact(batch, h, yield)
	}
	for i := range batch {
		if err := r.attachBlob(&batch[i], h); err != nil {
			yield(storage.Record{}, err)
			return false
		}
		if !yield(batch[i], nil) {
			return false
		}
	}
	return true
}

// attachBlob sets OpenBlob on a record of the transaction h. If the caller ignores blobs, it does so only
// where that needs no disk access.
func (r *logReader) attachBlob(rec *storage.Record, h datafs.TxnHeader) error {
	if r.ignoreBlobs && !pickleref.IsBlob(rec.Data) {
		return nil
	}
	return r.s.attachBlob(r.ctx, rec, r.filterAt(h.Pos))
}

// Limits of readBatch. Small records share a slab, so retaining one record's data retains at most
// slabSize bytes.
const (
	batchRecords = 64
	batchBytes   = 64 << 10
	slabSize     = 4 << 10
)

// readBatch appends some of the records from pos on to batch, and returns the position of the next
// one. After an error, batch holds the records that precede it.
func (r *logReader) readBatch(batch []storage.Record, pos int64, h datafs.TxnHeader) ([]storage.Record, int64, error) {
	err := r.step(func() (*datafs.Defect, error) {
		for start := pos; pos < h.End() && pos-start < batchBytes && len(batch) < batchRecords; {
			var rec datafs.RecordHeader
			bad, err := r.w.ReadRecord(&rec, pos, &h)
			if bad != nil {
				rec, bad, err = r.record(pos, h)
			}
			if bad != nil && heal.ModeOf(r.ctx) == heal.Skipping {
				pos, err = r.w.NextRecord(pos, h)
				return nil, err
			}
			if bad != nil || err != nil {
				return bad, err
			}
			out := storage.Record{OID: rec.OID, TID: rec.TID}
			if err := r.fill(&out, rec); err != nil {
				return nil, err
			}
			r.sawRecord(h, rec, out.Data)
			batch, pos = append(batch, out), rec.Next()
		}
		return nil, nil
	})
	if _, cut := errors.AsType[*storage.TIDOrderError](err); cut {
		batch = batch[:0] // they may belong to a different transaction
	}
	return batch, pos, err
}

// fill reads the data of rec into out.
func (r *logReader) fill(out *storage.Record, rec datafs.RecordHeader) error {
	switch {
	case rec.Size > slabSize/4:
		out.Data = make([]byte, rec.Size)
		return r.w.Read(out.Data, rec.Data())
	case rec.Size > 0:
		n := int(rec.Size)
		if len(r.slab) < n {
			r.slab = make([]byte, slabSize)
		}
		out.Data, r.slab = r.slab[:n:n], r.slab[n:]
		return r.w.Read(out.Data, rec.Data())
	case rec.Back != 0:
		sc := r.s.scratches.get()
		defer r.s.scratches.Put(sc)
		if err := r.resolveBack(r.ctx, out, rec, sc.buf); !r.salvage || !isCorrupt(err) {
			return err
		}
		return r.salvageBack(out, rec)
	}
	return nil
}

// resolveStatus gives h the status that readers see. A deferred transaction may still have 'c' in
// the file.
func (r *logReader) resolveStatus(h *datafs.TxnHeader) {
	if h.Status == datafs.StatusCheckpoint {
		h.Status = finalStatus(r.deferred, h.Pos)
	}
}

// finalStatus returns the status that the deferred transaction at pos will get, or 'c' if there is
// no such transaction.
func finalStatus(all []logfile.Txn, pos int64) storage.TxnStatus {
	i, found := slices.BinarySearchFunc(all, pos, func(u logfile.Txn, pos int64) int { return cmp.Compare(u.Pos, pos) })
	if !found {
		return datafs.StatusCheckpoint
	}
	return all[i].Status
}

// findRecord returns the last record of oid in transaction tid. It searches the log, not the index.
// The position of the result is 0 if there is no such record.
func (r *logReader) findRecord(oid storage.OID, tid storage.TID) (found datafs.RecordHeader, err error) {
	pos, err := r.exact(tid)
	if err != nil || pos == 0 {
		return found, err
	}
	records, err := r.lastRecords(pos)
	if i := slices.IndexFunc(records, func(h datafs.RecordHeader) bool { return h.OID == oid }); i >= 0 {
		found = records[i]
	}
	return found, err
}

// exact returns the position of transaction tid, or 0 if it does not exist.
func (r *logReader) exact(tid storage.TID) (int64, error) {
	pos, err := r.find(tid)
	if err != nil || pos >= r.end {
		return 0, err
	}
	h, err := r.header(pos)
	if err != nil || h.TID != tid {
		return 0, err
	}
	return pos, nil
}

// lastRecords returns the last record of each object in the transaction at pos. Python writes
// several records for an object if one transaction undoes several of its changes.
func (r *logReader) lastRecords(pos int64) ([]datafs.RecordHeader, error) {
	h, err := r.header(pos)
	if err != nil {
		return nil, err
	}
	var records []datafs.RecordHeader
	at := make(map[storage.OID]int)
	for pos := h.Records(); pos < h.End(); {
		err := r.step(func() (*datafs.Defect, error) {
			rec, bad, err := r.w.Record(pos, h)
			if bad != nil || err != nil {
				return bad, err
			}
			if i, again := at[rec.OID]; again {
				records[i] = rec
			} else {
				at[rec.OID] = len(records)
				records = append(records, rec)
			}
			pos = rec.Next()
			return nil, nil
		})
		if err != nil {
			return nil, err
		}
	}
	return records, nil
}
