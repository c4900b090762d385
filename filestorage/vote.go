package filestorage

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// voter is the state that only the holder of the commit lock uses.
type voter struct {
	voted       *pending      // for Close to abort
	headers     datafs.Window // for stateOf
	view        view          // what headers reads
	reads       voteReads
	copying     bool      // see copyingSuffix
	pathChecked time.Time // when checkPath last succeeded
	rewrite     struct {
		postponed  bool  // syncTail has found the disk full, and nothing was queued since
		durableEnd int64 // the argument of syncTail
		blockedAt  int64 // where a bad sector has failed one of its writes, or 0
	}
	// Memory that the transactions of a resync reuse; see batch.go. The pools need no lock.
	batches, changeLists sync.Pool
	fillJournalLeft      bool // Open has postponed the truncation of a byte copy
}

// pending is a transaction from its vote until it is queued. It belongs to the holder of the commit lock.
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
	// lastUndone is the transaction of the last undo so far.
	lastUndone seekPoint
	// installed lists the blobs that Vote has renamed into place and that an abort removes.
	installed   []blobstore.Name
	extension   []byte // as written, including any checksum footer
	checksummed bool
	footer      checksum.Footer
	unwritten   bool // the vote of a lock probe found the disk full
	singleSync  bool // whether one fsync may cover both data and status (rule G1)
}

type pendingRecord struct {
	datafs.RecordHeader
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
		t.end(ctx)
	}
	return vote, err
}

func (t *txn) vote(ctx context.Context) (storage.Vote, error) {
	s := t.s
	lock := s.queue.Lock
	switch {
	case t.has(func(c change) bool { return c.kind == kindUndo }):
		lock = s.queue.LockDrained
	case t.has(func(c change) bool { return c.kind == kindRestore && c.tid != 0 }):
		lock = s.queue.LockPublished // the targets of back pointers are looked up in the published log
	}
	if err := lock(ctx); err != nil {
		return storage.Vote{}, err
	}
	s.forgetHeaders(ctx, !t.meta.Deferred)
	probe := t.isLockProbe()
	p, last, err := t.prepare(ctx)
	if err == nil {
		t.changes, p.byOID = nil, nil // the records have all that is still needed
		if err = p.store(ctx); err != nil && osfile.IsFull(err) && probe {
			p.unwritten, err = true, s.queue.MarkVoted()
		}
		if err != nil {
			p.removeInstalled(ctx)
		}
	}
	if err != nil {
		s.queue.Unlock()
		return storage.Vote{}, err
	}
	t.state, t.pending, s.voter.voted = stateVoted, p, p
	return storage.Vote{Changed: p.changed, Last: last, TID: p.tid}, nil
}

// store puts the transaction's blobs and records on disk.
func (p *pending) store(ctx context.Context) error {
	s := p.t.s
	if s.queue.MustRollBack() || p.unwritten { // a truncation follows addFooter (rule G1)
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
		err = s.writeVoted(ctx, p.records, func() error { return s.write(ctx, p) })
	}
	return err
}

func (t *txn) has(is func(change) bool) bool { return slices.ContainsFunc(t.changes, is) }

// prepare validates the staged changes against earlier transactions, and lays out the records.
func (t *txn) prepare(ctx context.Context) (*pending, storage.TID, error) {
	s := t.s
	before := s.queue.Tail()
	pos, last := before.End, before.TID
	if err := s.writable(); err != nil {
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
	return &pending{t: t, pos: pos, tid: t.meta.TID, status: t.meta.Status}
}

// place describes the transaction, which has been laid out, to the log file.
func (p *pending) place() logfile.Txn { return logfile.Txn{Pos: p.pos, End: p.next, Status: p.status} }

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
		p.put(pendingRecord{RecordHeader: datafs.RecordHeader{OID: c.oid, Prev: cur.pos, Size: c.size}, body: c.payload, blob: c.blob})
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
func (p *pending) put(r pendingRecord) { *p.recordFor(r.OID) = r }

// recordFor returns the record of oid, and adds an empty one if there is none.
func (p *pending) recordFor(oid storage.OID) *pendingRecord {
	if i, again := p.find(oid); again {
		return &p.records[i]
	}
	p.unordered = p.unordered || len(p.records) > 0 && oid < p.records[len(p.records)-1].OID
	if p.byOID == nil && p.unordered && len(p.records) >= maxScannedRecords {
		p.byOID = make(map[storage.OID]int, cap(p.records))
		for i := range p.records {
			p.byOID[p.records[i].OID] = i
		}
	}
	if p.byOID != nil {
		p.byOID[oid] = len(p.records)
	}
	p.records = append(p.records, pendingRecord{})
	r := &p.records[len(p.records)-1]
	r.OID = oid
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
		if n := len(p.records); n == 0 || p.records[n-1].OID < oid { // the usual case
			return n, false
		}
		return slices.BinarySearchFunc(p.records, oid, func(r pendingRecord, oid storage.OID) int { return cmp.Compare(r.OID, oid) })
	}
	for i := range p.records {
		if p.records[i].OID == oid {
			return i, true
		}
	}
	return 0, false
}

// restore adds a restored record. It uses a back pointer if transaction c.tid has the same data in
// this file, so that a restored undo can be undone as in the original.
func (p *pending) restore(ctx context.Context, c *change) error {
	prev, _ := p.t.s.positionOf(c.oid)
	r := pendingRecord{RecordHeader: datafs.RecordHeader{OID: c.oid, Prev: prev, Size: c.size}, body: c.payload, blob: c.blob}
	if c.tid != 0 && c.size != 0 && prev != 0 {
		from, err := p.t.s.revisionOf(ctx, c.oid, prev, c.tid, p.pos)
		if err != nil {
			return err
		}
		if from.Pos != 0 && from.source.Size == c.size {
			same, err := p.sameData(ctx, from, c.payload)
			if err != nil {
				return err
			}
			if same {
				r = pendingRecord{RecordHeader: datafs.RecordHeader{OID: c.oid, Prev: prev, Back: from.Pos}, blob: c.blob}
			}
		}
	}
	p.put(r)
	return nil
}

// sameData reports whether rev has the same data as other.
func (p *pending) sameData(ctx context.Context, rev objectState, other payload) (bool, error) {
	data, err := p.t.bytes(other)
	if err != nil {
		return false, err
	}
	v := p.t.s.committerView(ctx, p.pos)
	here, err := v.bytesAt(rev.source)
	return bytes.Equal(data, here), err
}

// layOut assigns a position to each record.
func (p *pending) layOut() error {
	meta := &p.t.meta
	pos := p.pos + datafs.TxnHeaderLen + int64(len(meta.User)+len(meta.Description)+len(p.extension))
	for i := range p.records {
		r := &p.records[i]
		r.Pos, r.TID, r.Txn = pos, p.tid, p.pos
		pos = r.Next()
		if pos > oidindex.MaxPos {
			return &storage.InvalidError{Op: "vote", Reason: "the file would exceed 256 TiB"}
		}
	}
	p.next = pos + datafs.TrailerLen
	return nil
}

// writeVoted calls write, which appends transactions with the given records; see Queue.Vote.
func (s *Storage) writeVoted(ctx context.Context, records []pendingRecord, write func() error) error {
	if err := s.queue.Vote(ctx, write); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range records {
		if oid := records[i].OID; oid <= storage.MaxGivenOID {
			s.highestOID = max(s.highestOID, oid)
		}
	}
	return nil
}

func (s *Storage) write(ctx context.Context, p *pending) error {
	w := s.f.Append(ctx, p.place())
	length := p.next - datafs.TrailerLen - p.pos
	var scratch [datafs.MaxRecordHeaderLen]byte
	if _, err := w.Write(p.header()); err != nil {
		return s.ioError("write", err)
	}
	for i := range p.records {
		if err := ctx.Err(); err != nil {
			return err
		}
		r := &p.records[i]
		if _, err := w.Write(datafs.AppendRecordHeader(scratch[:0], &r.RecordHeader)); err != nil {
			return s.ioError("write", err)
		}
		if err := p.t.copyTo(w, r.body); err != nil {
			return s.ioError("write", err)
		}
	}
	if _, err := w.Write(datafs.AppendLength(scratch[:0], length)); err != nil {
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
