package filestorage

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/checksum"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// pending is a transaction between vote and commit. It belongs first to the holder of the commit
// lock, and then to the goroutine that processes the queue.
type pending struct {
	t         *txn
	status    storage.TxnStatus
	pos       int64 // start of the transaction
	next      int64 // end of the transaction
	tid       storage.TID
	records   []pendingRecord
	byOID     map[storage.OID]int // indexes in records; nil while those are few or in the order of their oids
	unordered bool                // records is not in the order of the oids
	changed   []storage.OID
	// installed lists the blobs that Vote has renamed into place and that an abort removes.
	installed   []blobstore.Name
	published   bool          // whether readers see it while it is still queued
	done        chan struct{} // closed when it leaves the queue
	err         error         // the outcome; set before done is closed
	extension   []byte        // as written, including any checksum footer
	checksummed bool
	footer      checksum.Footer
	unwritten   bool // the vote of a lock probe found the disk full
	singleSync  bool // whether one fsync may cover both data and status (rule G1)
}

type pendingRecord struct {
	recordHeader
	body   payload
	blob   *blobstore.Staged // nil if the record has no new blob
	undone storage.TID       // the undone transaction; the record gets the blob of its back pointer's target
}

// Vote implements storage.Txn.
func (t *txn) Vote(ctx context.Context) (storage.Vote, error) {
	if t.state != stateOpen {
		return storage.Vote{}, &storage.TxnStateError{Op: "vote", State: t.state.String()}
	}
	if err := t.s.enter(); err != nil {
		t.state = stateEnded
		return storage.Vote{}, err
	}
	defer t.s.calls.Done()
	vote, err := t.vote(ctx)
	if err != nil {
		t.end()
	}
	return vote, err
}

func (t *txn) vote(ctx context.Context) (storage.Vote, error) {
	s := t.s
	lock := s.lockCommit
	switch {
	case t.has(func(c change) bool { return c.kind == kindUndo }):
		lock = s.lockDrained
	case t.has(func(c change) bool { return c.kind == kindRestore && c.tid != 0 }):
		lock = s.lockPublished
	}
	if err := lock(ctx); err != nil {
		return storage.Vote{}, err
	}
	s.forgetHeaders()
	probe := t.isLockProbe()
	p, last, err := t.prepare(ctx)
	if err == nil {
		t.changes, p.byOID = nil, nil // the records have all that is still needed
		if err = p.store(ctx); err != nil && osfile.IsFull(err) && probe {
			p.unwritten, err = true, s.setVoted(t, nil)
		}
		if err != nil {
			p.removeInstalled()
		}
	}
	if err != nil {
		<-s.commit
		return storage.Vote{}, err
	}
	t.state, t.pending = stateVoted, p
	return storage.Vote{Changed: p.changed, Last: last, TID: p.tid}, nil
}

// store puts the transaction's blobs and records on disk.
func (p *pending) store(ctx context.Context) error {
	s := p.t.s
	if s.postponed.truncate || p.unwritten { // a truncation follows addFooter (rule G1)
		p.singleSync = false
	}
	err := s.completePostponed()
	if err == nil {
		err = p.installBlobs(ctx)
	}
	if err == nil {
		err = s.adoptMagic(p)
	}
	if err == nil {
		err = s.writeVoted(ctx, p.t, p.records, func() error { return s.write(ctx, p) })
	}
	return err
}

func (t *txn) has(is func(change) bool) bool { return slices.ContainsFunc(t.changes, is) }

// lockCommit acquires the commit lock. Waiters are served in FIFO order.
func (s *Storage) lockCommit(ctx context.Context) error {
	if err := ctx.Err(); err != nil { // otherwise select could still choose the lock
		return err
	}
	select {
	case s.commit <- struct{}{}:
		return nil
	default: // ctx.Done may allocate, so avoid it on the fast path
	}
	select {
	case s.commit <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-s.closing:
		return storage.ErrClosed
	}
}

// lockPublished acquires the commit lock and waits until all queued transactions are published,
// because the targets of back pointers are looked up in the published log. Deferred transactions
// are published at once, so a recovery does not wait for an fsync here.
func (s *Storage) lockPublished(ctx context.Context) error {
	if err := s.lockCommit(ctx); err != nil {
		return err
	}
	s.mu.RLock()
	published := s.end == s.tail
	s.mu.RUnlock()
	if published {
		return nil
	}
	return s.drainLocked(ctx)
}

// lockDrained acquires the commit lock and waits until the queue is empty. The file then ends with
// the last committed transaction, and the caller is its only writer.
func (s *Storage) lockDrained(ctx context.Context) error {
	if err := s.lockCommit(ctx); err != nil {
		return err
	}
	return s.drainLocked(ctx)
}

// drainLocked drains the queue for a caller that has just acquired the commit lock. It releases the
// lock if it returns an error.
func (s *Storage) drainLocked(ctx context.Context) error {
	// A failure belongs to other transactions. The caller will find the storage read-only.
	_ = s.drain(ctx)
	if err := ctx.Err(); err != nil {
		<-s.commit
		return err
	}
	return nil
}

// prepare validates the staged changes against earlier transactions, and lays out the records.
func (t *txn) prepare(ctx context.Context) (*pending, storage.TID, error) {
	s := t.s
	s.mu.RLock()
	err, pos, last := s.writableLocked(), s.tail, s.tailTID
	before := s.checksumPolicyLocked()
	s.mu.RUnlock()
	if err != nil {
		return nil, 0, err
	}
	if err := s.checkBeforeVote(t.meta.Deferred); err != nil {
		return nil, 0, err
	}
	if err := t.chooseTID(last); err != nil {
		return nil, 0, err
	}
	p := t.newPending(pos)
	p.records = make([]pendingRecord, 0, len(t.changes))
	known := s.readSerials(ctx, len(t.changes), func(i int) (storage.OID, bool) {
		c := &t.changes[i]
		return c.oid, c.kind != kindUndo && c.kind != kindRestore
	})
	for i := range t.changes {
		if err := ctx.Err(); err != nil {
			return nil, 0, err
		}
		if err := p.apply(ctx, &t.changes[i], known.at(i)); err != nil {
			return nil, 0, err
		}
		deadline.Report(ctx)
	}
	slices.Sort(p.changed)
	p.changed = slices.Compact(p.changed)
	p.addFooter(before)
	if err := p.layOut(); err != nil {
		return nil, 0, err
	}
	return p, last, nil
}

// newPending returns t at the position pos, without records. Its tid must have been chosen.
func (t *txn) newPending(pos int64) *pending {
	return &pending{t: t, pos: pos, tid: t.meta.TID, status: t.meta.Status, done: make(chan struct{})}
}

// apply validates one change and adds its records. serial is its element of serials.
func (p *pending) apply(ctx context.Context, c *change, serial storage.TID) error {
	switch c.kind {
	case kindUndo:
		return p.undo(ctx, c.tid)
	case kindRestore:
		return p.restore(ctx, c)
	}
	cur, err := p.t.s.revisionWith(ctx, c.oid, serial)
	if err != nil {
		return err
	}
	if err := c.validate(cur); err != nil {
		return err
	}
	if c.kind != kindCheck {
		p.put(pendingRecord{recordHeader: recordHeader{oid: c.oid, prev: cur.pos, size: c.size}, body: c.payload, blob: c.blob})
	}
	return nil
}

// validate checks a store, a deletion or a read check against the object's current state.
func (c *change) validate(cur revision) error {
	switch {
	case c.kind == kindStore && cur.pos == 0:
		return nil
	case cur.pos == 0, c.kind == kindCheck && cur.deleted: // a deleted object may be deleted again
		return &storage.NotFoundError{OID: c.oid}
	case cur.tid == c.tid:
		return nil
	case c.kind == kindCheck:
		return &storage.ReadConflictError{OID: c.oid, Committed: cur.tid, Read: c.tid}
	}
	return &storage.ConflictError{OID: c.oid, Committed: cur.tid, Read: c.tid}
}

// put adds a record, replacing an earlier one of the same object.
func (p *pending) put(r pendingRecord) { *p.recordFor(r.oid) = r }

// recordFor returns the record of oid, and adds an empty one if there is none.
func (p *pending) recordFor(oid storage.OID) *pendingRecord {
	if i, again := p.find(oid); again {
		return &p.records[i]
	}
	p.unordered = p.unordered || len(p.records) > 0 && oid < p.records[len(p.records)-1].oid
	if p.byOID == nil && p.unordered && len(p.records) >= maxScannedRecords {
		p.byOID = make(map[storage.OID]int, cap(p.records))
		for i := range p.records {
			p.byOID[p.records[i].oid] = i
		}
	}
	if p.byOID != nil {
		p.byOID[oid] = len(p.records)
	}
	p.records = append(p.records, pendingRecord{})
	r := &p.records[len(p.records)-1]
	r.oid = oid
	return r
}

// maxScannedRecords is the number of records up to which a scan is cheaper than a map.
const maxScannedRecords = 64

// find returns the index of the record of oid.
func (p *pending) find(oid storage.OID) (i int, ok bool) {
	if p.byOID != nil {
		i, ok = p.byOID[oid]
		return i, ok
	}
	if !p.unordered {
		if n := len(p.records); n == 0 || p.records[n-1].oid < oid { // the usual case
			return n, false
		}
		return slices.BinarySearchFunc(p.records, oid, func(r pendingRecord, oid storage.OID) int { return cmp.Compare(r.oid, oid) })
	}
	for i := range p.records {
		if p.records[i].oid == oid {
			return i, true
		}
	}
	return 0, false
}

// restore adds a restored record. It uses a back pointer if transaction c.tid has the same data in
// this file, so that a restored undo can be undone as in the original.
func (p *pending) restore(ctx context.Context, c *change) error {
	prev, _ := p.t.s.positionOf(c.oid)
	r := pendingRecord{recordHeader: recordHeader{oid: c.oid, prev: prev, size: c.size}, body: c.payload, blob: c.blob}
	if c.tid != 0 && c.size != 0 && prev != 0 {
		from, err := p.t.s.revisionOf(ctx, c.oid, prev, c.tid, p.pos)
		if err != nil {
			return err
		}
		if from.pos != 0 && from.source.size == c.size {
			same, err := p.sameData(from, c.payload)
			if err != nil {
				return err
			}
			if same {
				r = pendingRecord{recordHeader: recordHeader{oid: c.oid, prev: prev, back: from.pos}, blob: c.blob}
			}
		}
	}
	p.put(r)
	return nil
}

// sameData reports whether rev has the same data as other.
func (p *pending) sameData(rev objectState, other payload) (bool, error) {
	data, err := p.t.bytes(other)
	if err != nil {
		return false, err
	}
	v := p.t.s.committerView(p.pos)
	here, err := v.bytesAt(rev.source)
	return bytes.Equal(data, here), err
}

// layOut assigns a position to each record.
func (p *pending) layOut() error {
	meta := &p.t.meta
	pos := p.pos + txnHeaderLen + int64(len(meta.User)+len(meta.Description)+len(p.extension))
	for i := range p.records {
		r := &p.records[i]
		r.pos, r.tid, r.txn = pos, p.tid, p.pos
		pos = r.next()
		if pos > oidindex.MaxPos {
			return &storage.InvalidError{Op: "vote", Reason: "the file would exceed 256 TiB"}
		}
	}
	p.next = pos + trailerLen
	return nil
}

// writeVoted calls write, which appends t, or a batch that begins with t, with status 'c'. It is fsynced
// after Finish; see groupcommit.go. After an error, the partial write is truncated.
func (s *Storage) writeVoted(ctx context.Context, t *txn, records []pendingRecord, write func() error) error {
	var err error
	if s.reserved.count.Load() > 0 { // it may be prepared, and must not fail
		err = s.spare.retry(write)
	} else if err = s.holdSpare(); err != nil {
		return err
	} else {
		err = write()
	}
	if err == nil {
		if err = s.setVoted(t, records); err == nil {
			return nil
		}
	} else if (ctx.Err() == nil || !errors.Is(err, ctx.Err())) && !osfile.IsFull(err) {
		s.fail("writing a transaction failed", err)
	}
	if cut := s.rollBack(); cut != nil && osfile.IsFull(err) {
		err = errors.Join(err, cut)
	}
	return err
}

// setVoted records that the transaction is written and holds the commit lock.
func (s *Storage) setVoted(t *txn, records []pendingRecord) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.broken != "" {
		// The queue has failed meanwhile, and the file was truncated before this transaction.
		return &storage.ReadOnlyError{Storage: s.path, Reason: s.broken}
	}
	s.voted = t
	for i := range records {
		if oid := records[i].oid; oid <= storage.MaxGivenOID {
			s.highestOID = max(s.highestOID, oid)
		}
	}
	return nil
}

func (s *Storage) write(ctx context.Context, p *pending) error {
	w := s.writer.start(p.pos)
	length := p.next - trailerLen - p.pos
	var scratch [maxRecordHeaderLen]byte
	if _, err := w.Write(p.header()); err != nil {
		return s.ioError("write", err)
	}
	written := p.pos
	for i := range p.records {
		if err := ctx.Err(); err != nil {
			return err
		}
		if s.writer.off != written {
			written = s.writer.off
			deadline.Report(ctx)
		}
		r := &p.records[i]
		if _, err := w.Write(appendRecordHeader(scratch[:0], &r.recordHeader)); err != nil {
			return s.ioError("write", err)
		}
		if err := p.t.copyTo(w, r.body); err != nil {
			return s.ioError("write", err)
		}
	}
	if _, err := w.Write(appendLength(scratch[:0], length)); err != nil {
		return s.ioError("write", err)
	}
	if err := w.Flush(); err != nil {
		return s.ioError("write", err)
	}
	return nil
}

// copyTo writes the payload to w.
func (t *txn) copyTo(w io.Writer, p payload) error {
	if p.data != nil || p.size == 0 {
		_, err := w.Write(p.data)
		return err
	}
	t.spill.section = *io.NewSectionReader(t.spill.f, p.at, p.size)
	_, err := io.Copy(w, &t.spill.section)
	return err
}

// rollBack truncates the voted transaction from the file. If the machine crashes before the
// truncation is durable, the next open removes the transaction, because its status is 'c'. See also
// rule G1.
func (s *Storage) rollBack() error {
	s.mu.RLock()
	end := s.tail
	s.mu.RUnlock()
	err := s.spare.retry(func() error { return s.f.Truncate(end) }) // it zeroes the rest of the last block
	s.mu.Lock()
	s.checksums.truncations++ // only now: an fsync that began earlier does not cover it
	s.mu.Unlock()
	if s.postponed.truncate = osfile.IsFull(err); err != nil {
		if err = s.ioError("abort", err); !s.postponed.truncate {
			s.fail("removing an aborted transaction failed", err)
		}
		return err
	}
	s.reserveAgain(end)
	return nil
}
