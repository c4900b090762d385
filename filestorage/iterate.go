package filestorage

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/storage"
)

// Iterate yields transactions in file order. It implements [storage.Storage]. If
// [Storage.TruncateAfter] removes transactions concurrently, the iteration ends with a
// [*storage.TIDOrderError], because transactions already yielded may no longer be in the
// file.
func (s *Storage) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		r, err := s.newLogReader(ctx)
		if err != nil {
			yield(nil, err)
			return
		}
		defer r.close()
		pos, err := r.find(from)
		for err == nil && pos < r.end {
			var txn *storage.Transaction
			if txn, pos, err = r.transaction(pos); err != nil || txn.TID > through {
				break
			}
			if txn.Status != statusUndone && !yield(txn, nil) || txn.TID == through {
				return
			}
		}
		if err != nil {
			yield(nil, err)
		}
	}
}

// logReader reads the transactions that were finished when it was made. It is for
// one goroutine. Close of the storage does not wait for it, but for each step.
type logReader struct {
	s   *Storage
	ctx context.Context // of the one call that it serves
	view
	last     storage.TID
	deferred []deferredStatus
	w        window
	tail     window           // read backwards
	batch    []storage.Record // memory for readBatch
	slab     []byte           // for the data of the next small records
	blobs    *blobFilter
	unmapped bool // whether the mapping is not to be trusted
	seekGen  int  // for landmarks.note
	noted    [2]int64
}

// addSeekPoint notes the transaction with header h as a landmark, if it is far from the last one
// that was noted in that direction: 0 for forwards, 1 for backwards.
func (r *logReader) addSeekPoint(h txnHeader, direction int) {
	if r.src.order.Load() != nil {
		return // places do not rise with the tids
	}
	if d := h.pos - r.noted[direction]; d < seekSpacing && d > -seekSpacing {
		return
	}
	r.noted[direction] = h.pos
	r.src.seeks.add(h.tid, h.pos, r.seekGen)
}

// newLogReader pins the file that is read: close ends that.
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
	v := s.viewLocked()
	return &logReader{
		s: s, ctx: ctx, view: v, last: s.last, deferred: s.deferred,
		w: window{r: src.file, end: v.end}, tail: window{r: src.file, end: v.end, back: true},
		blobs: newBlobFilter(s.blobs), seekGen: src.seeks.generation(),
	}, nil
}

func (r *logReader) close() { r.s.unpin(r.src) }

// step runs read, one short piece of work on the file, unless the storage was
// closed or truncated or the context has ended. It may run it twice.
func (r *logReader) step(read func() (*defect, error)) error {
	if err := r.ctx.Err(); err != nil {
		return err
	}
	if err := r.s.enter(); err != nil {
		return err
	}
	defer r.s.calls.Done()
	bad, err := r.mapped(read)
	if r.s.truncations.Load() != r.truncations {
		r.s.mu.RLock()
		defer r.s.mu.RUnlock()
		return &storage.TIDOrderError{TID: r.last, Last: r.s.last}
	}
	return r.s.readError(bad, err)
}

// mapped runs read on the mapping of the file, if there is one: that spares a copy, a
// fifth of the time. If it finds anything wrong, it runs it again with system calls,
// which know what is.
func (r *logReader) mapped(read func() (*defect, error)) (*defect, error) {
	if m := r.src.mapped.Load(); m != nil && !r.unmapped {
		r.w.m = (*m)[:min(int64(len(*m)), r.end)]
		r.tail.m = r.w.m
		bad, ok, err := guardFaults(read)
		if r.w.m, r.tail.m = nil, nil; ok && bad == nil && err == nil {
			return nil, nil
		}
		r.unmapped = true
	}
	return read()
}

// header reads the header of the transaction at pos.
func (r *logReader) header(pos int64) (h txnHeader, err error) {
	err = r.step(func() (bad *defect, err error) {
		h, bad, err = r.w.header(pos)
		r.resolveStatus(&h)
		return bad, err
	})
	return h, err
}

// before reads the header of the transaction that ends at pos.
func (r *logReader) before(pos int64) (h txnHeader, err error) {
	err = r.step(func() (bad *defect, err error) {
		h, bad, err = r.tail.before(pos)
		r.resolveStatus(&h)
		return bad, err
	})
	return h, err
}

// find returns the position of the first transaction with a tid ≥ from, or the
// end. It walks from both ends at the same time, or from the landmarks around it, so
// that it takes no longer than twice the way from the nearer one.
func (r *logReader) find(from storage.TID) (int64, error) {
	st := r.src.order.Load()
	if st.affects(from) {
		return r.findUnordered(from)
	}
	if from > r.last {
		return r.end, nil
	}
	front, back := int64(magicLen), r.end
	if st == nil {
		front, back = r.src.seeks.around(from, magicLen, r.end)
	}
	for front < back {
		h, err := r.header(front)
		if err != nil {
			return 0, err
		}
		r.addSeekPoint(h, 0)
		if h.tid >= from {
			return front, nil
		}
		front = h.next()
		if front >= back {
			break
		}
		if h, err = r.before(back); err != nil {
			return 0, err
		}
		r.addSeekPoint(h, 1)
		if h.tid < from {
			return back, nil
		}
		back = h.pos
	}
	return back, nil
}

// transaction reads the one at pos and returns it with the position of the next.
func (r *logReader) transaction(pos int64) (txn *storage.Transaction, next int64, err error) {
	var h txnHeader
	var meta storage.Meta
	err = r.step(func() (bad *defect, err error) {
		if h, bad, err = r.w.header(pos); bad != nil || err != nil {
			return bad, err
		}
		if r.resolveStatus(&h); h.status == statusCheckpoint {
			return &defect{pos: pos, tid: h.tid, reason: "unfinished transaction before the end of the file"}, nil
		}
		if meta, err = r.w.meta(h); err != nil {
			return nil, err
		}
		meta.Status = h.status
		return r.checkMapped(h)
	})
	if err != nil {
		return nil, 0, err
	}
	st := r.src.order.Load()
	if h.tid > r.last && st == nil {
		return nil, 0, r.s.corrupt(&defect{pos: h.pos, tid: h.tid, reason: "transaction id is later than that of the last transaction"})
	}
	meta.StepsBack, meta.Python2 = st.affects(h.tid), r.s.python2.Load()
	r.addSeekPoint(h, 0)
	return &storage.Transaction{Meta: meta, Records: r.records(h)}, h.next(), nil
}

// records yields the records of the transaction with header h, and at their end
// checks that the transaction ends there. It reads some of them at a time, in memory
// that they share: single allocations and steps would take a third of the time.
func (r *logReader) records(h txnHeader) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		batch := r.batch
		r.batch = nil // a range within this one takes memory of its own
		defer func() { r.batch = batch }()
		for pos := h.records(); pos < h.end(); {
			var err error
			batch, pos, err = r.readBatch(batch[:0], pos, h)
			for i := range batch {
				if err := r.s.attachBlob(&batch[i], r.blobs); err != nil {
					yield(storage.Record{}, err)
					return
				}
				if !yield(batch[i], nil) {
					return
				}
			}
			if err != nil {
				yield(storage.Record{}, err)
				return
			}
		}
		err := r.step(func() (*defect, error) { return r.w.trailer(h) })
		if err != nil {
			yield(storage.Record{}, err)
		}
	}
}

// How much readBatch reads at most, and what records share. Whoever keeps the data of
// one record keeps slabSize bytes at most.
const (
	batchRecords = 64
	batchBytes   = 64 << 10
	slabSize     = 4 << 10
)

// readBatch appends the records from pos on to batch, some of them, and returns where
// the next one is. With an error, they are those before it.
func (r *logReader) readBatch(batch []storage.Record, pos int64, h txnHeader) ([]storage.Record, int64, error) {
	have, from := len(batch), pos
	err := r.step(func() (*defect, error) {
		batch, pos = batch[:have], from
		for start := pos; pos < h.end() && pos-start < batchBytes && len(batch) < batchRecords; {
			rec, bad, err := r.w.record(pos, h)
			if bad != nil || err != nil {
				return bad, err
			}
			out := storage.Record{OID: rec.oid, TID: rec.tid}
			if err := r.fill(&out, rec); err != nil {
				return nil, err
			}
			batch, pos = append(batch, out), rec.next()
		}
		return r.checkMapped(h)
	})
	if _, cut := errors.AsType[*storage.TIDOrderError](err); cut {
		batch = batch[:0] // they may be others than those that were there
	}
	return batch, pos, err
}

// checkMapped returns a flaw if what was read from the mapping, of the transaction with
// header h, may be wrong: where somebody cuts the file, the rest of the last page reads
// as 0. It is right if, after that, the transaction still has its end.
func (r *logReader) checkMapped(h txnHeader) (*defect, error) {
	if r.w.m == nil {
		return nil, nil
	}
	return r.w.trailer(h)
}

// fill reads the data of rec into out.
func (r *logReader) fill(out *storage.Record, rec recordHeader) error {
	switch {
	case rec.size > slabSize/4 && rec.next() <= int64(len(r.w.m)):
		out.Data = slices.Clip(append([]byte(nil), r.w.m[rec.data():rec.next()]...)) // spares clearing it first
		return nil
	case rec.size > slabSize/4:
		out.Data = make([]byte, rec.size)
		return r.w.read(out.Data, rec.data())
	case rec.size > 0:
		n := int(rec.size)
		if len(r.slab) < n {
			r.slab = make([]byte, slabSize)
		}
		out.Data, r.slab = r.slab[:n:n], r.slab[n:]
		return r.w.read(out.Data, rec.data())
	case rec.back != 0:
		sc := r.s.scratch()
		defer r.s.scratches.Put(sc)
		return r.resolveBack(r.ctx, out, rec, r.bufferOf(sc))
	}
	return nil
}

// resolveStatus gives h the status that it has for readers: in the file it may be 'c' still.
func (r *logReader) resolveStatus(h *txnHeader) {
	if h.status == statusCheckpoint {
		h.status = finalStatus(r.deferred, h.pos)
	}
}

// finalStatus returns the status that the transaction at pos will have in the file,
// 'c' if it is not one of those that are finished.
func finalStatus(all []deferredStatus, pos int64) storage.TxnStatus {
	i, found := slices.BinarySearchFunc(all, pos, func(u deferredStatus, pos int64) int { return cmp.Compare(u.pos, pos) })
	if !found {
		return statusCheckpoint
	}
	return all[i].status
}

// findRecord returns the last record of oid in transaction tid. It searches the log, not the index.
// The position of the result is 0 if there is no such record.
func (r *logReader) findRecord(oid storage.OID, tid storage.TID) (found recordHeader, err error) {
	pos, err := r.exact(tid)
	if err != nil || pos == 0 {
		return found, err
	}
	records, err := r.lastRecords(pos)
	if i := slices.IndexFunc(records, func(h recordHeader) bool { return h.oid == oid }); i >= 0 {
		found = records[i]
	}
	return found, err
}

// exact returns the position of transaction tid, 0 if it is not there.
func (r *logReader) exact(tid storage.TID) (int64, error) {
	pos, err := r.find(tid)
	if err != nil || pos >= r.end {
		return 0, err
	}
	h, err := r.header(pos)
	if err != nil || h.tid != tid {
		return 0, err
	}
	return pos, nil
}

// lastRecords returns the records of the transaction at pos, one for each object.
// Python writes more than one for an object that several undos of one transaction
// concern; the last counts.
func (r *logReader) lastRecords(pos int64) ([]recordHeader, error) {
	h, err := r.header(pos)
	if err != nil {
		return nil, err
	}
	var records []recordHeader
	at := make(map[storage.OID]int)
	for pos := h.records(); pos < h.end(); {
		err := r.step(func() (*defect, error) {
			rec, bad, err := r.w.record(pos, h)
			if bad != nil || err != nil {
				return bad, err
			}
			if i, again := at[rec.oid]; again {
				records[i] = rec
			} else {
				at[rec.oid] = len(records)
				records = append(records, rec)
			}
			pos = rec.next()
			return nil, nil
		})
		if err != nil {
			return nil, err
		}
	}
	return records, nil
}

// seekIndex are places in a file at which transactions begin, some way apart. Whoever
// walks over the file notes them, so that the next one who looks for a tid walks from the
// nearest one: a recovery that reads a log in parts does not walk over all of it again
// for each of them. They take no more than maxSeekPoints times 16 bytes.
type seekIndex struct {
	mu      sync.Mutex
	points  []seekPoint // in order, at least apart bytes from each other
	spacing int64
	gen     int // how often the file was cut: a reader from before that notes nothing
}

type seekPoint struct {
	tid storage.TID
	pos int64
}

const (
	maxSeekPoints = 16 << 10
	seekSpacing   = 64 << 10 // at first; twice as much each time that there are too many
)

// generation returns what note is to be given by one who reads the file as it is now.
func (l *seekIndex) generation() (truncations int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.gen
}

// add notes that the transaction tid begins at pos, unless that is close to another one.
func (l *seekIndex) add(tid storage.TID, pos int64, truncations int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.spacing = max(l.spacing, seekSpacing)
	i, found := l.searchLocked(tid)
	switch {
	case found || l.gen != truncations:
		return
	case i > 0 && pos-l.points[i-1].pos < l.spacing:
		return
	case i < len(l.points) && l.points[i].pos-pos < l.spacing:
		return
	}
	l.points = slices.Insert(l.points, i, seekPoint{tid, pos})
	if len(l.points) < maxSeekPoints {
		return
	}
	l.spacing *= 2
	last := int64(-l.spacing)
	l.points = slices.DeleteFunc(l.points, func(p seekPoint) bool {
		if p.pos-last < l.spacing {
			return true
		}
		last = p.pos
		return false
	})
}

func (l *seekIndex) searchLocked(tid storage.TID) (i int, found bool) {
	return slices.BinarySearchFunc(l.points, tid, func(p seekPoint, tid storage.TID) int { return cmp.Compare(p.tid, tid) })
}

// around returns where to look for the first transaction with a tid ≥ from: it begins at
// front or later, and at back if it does not before. start and end are the first and the
// last place that there are.
func (l *seekIndex) around(from storage.TID, start, end int64) (front, back int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	i, _ := l.searchLocked(from)
	front, back = start, end
	if i > 0 {
		front = min(l.points[i-1].pos, end)
	}
	if i < len(l.points) {
		back = min(l.points[i].pos, end)
	}
	return front, back
}

// truncate forgets those from pos on, where the file is about to end.
func (l *seekIndex) truncate(pos int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.gen++
	l.points = slices.DeleteFunc(l.points, func(p seekPoint) bool { return p.pos >= pos })
}
