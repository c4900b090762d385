package filestorage

import (
	"cmp"
	"context"
	"fmt"
	"math/bits"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/commitqueue"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// A resync commits small deferred transactions in batches, which share the commit lock, the check of the
// file and one write (rule N3). The file gets the same bytes as from single votes, with status 'c', and
// the queue finishes the transactions as usual. A crash therefore has the same outcomes.

// maxReusedChanges keeps all lists in voter.changeLists from growing to the size of the largest transaction.
const maxReusedChanges = 128

// batch is the state of one CommitBatch.
type batch struct {
	txns    []*pending
	records []pendingRecord // of all of txns
	latest  positionTable   // the positions of those records
	encoded []byte
	places  []logfile.Txn
	entries []oidindex.Entry // memory for enqueue
}

// positionTable is a hash table with linear probing. A map would take a quarter of a batch's time.
type positionTable []oidindex.Entry

// reset empties t, and makes room for n objects.
func (t *positionTable) reset(n int) {
	size := 2 << bits.Len(uint(n))
	*t = slices.Grow((*t)[:0], size)[:size]
	clear(*t)
}

// swap sets the position of oid, and returns the previous one or 0.
func (t positionTable) swap(oid storage.OID, pos int64) (previous int64) {
	const goldenRatio = 0x9e3779b97f4a7c15
	i, _ := bits.Mul64(uint64(oid)*goldenRatio, uint64(len(t)))
	for t[i].Pos != 0 && t[i].OID != oid {
		i = (i + 1) & uint64(len(t)-1)
	}
	previous, t[i] = t[i].Pos, oidindex.Entry{OID: oid, Pos: pos}
	return previous
}

// Batchable implements logcopy.BatchTxn. A back pointer needs its target in the file.
func (t *txn) Batchable() bool {
	copied := t.meta.Deferred && t.explicitTID && !t.meta.StepsBack
	plain := t.spill == nil && !t.has(func(c change) bool { return c.kind != kindRestore || c.tid != 0 })
	return t.state == stateOpen && copied && plain
}

func (t *txn) unwrap() *txn { return t }

// CommitBatch implements logcopy.BatchTxn.
func (t *txn) CommitBatch(ctx context.Context, txns []storage.Txn, voted func(storage.Vote) error) error {
	s := t.s
	if err := s.enter(); err != nil {
		return err
	}
	defer s.calls.Done()
	own := make([]*txn, len(txns))
	for i := range txns {
		wrapped, ok := txns[i].(interface{ unwrap() *txn })
		if !ok || wrapped.unwrap().s != s {
			return &storage.InvalidError{Op: "vote", Reason: fmt.Sprintf("a transaction of the batch does not belong to %s", s.path)}
		}
		own[i] = wrapped.unwrap()
	}
	wait, err := s.queueBatch(ctx, own, voted)
	for _, t := range own {
		if cap(t.changes) <= maxReusedChanges {
			clear(t.changes)
			s.voter.changeLists.Put(new(t.changes[:0]))
		}
		t.end(ctx)
	}
	if err != nil || wait == nil {
		return err
	}
	defer s.blobs.FollowDeferred(ctx)()
	if err := s.queue.Await(context.WithoutCancel(ctx), wait); err != nil {
		return &storage.OutcomeUnknownError{TID: t.meta.TID, Err: err}
	}
	return nil
}

// queueBatch writes and queues txns. It returns the transaction to wait for, or nil.
func (s *Storage) queueBatch(ctx context.Context, txns []*txn, voted func(storage.Vote) error) (wait *commitqueue.Txn, err error) {
	// The index then has every earlier record, and enqueue publishes at once, so it keeps none of b.entries.
	if err := s.queue.LockPublished(ctx); err != nil {
		return nil, err
	}
	defer s.queue.Unlock()
	b, ok := s.voter.batches.Get().(*batch)
	if !ok {
		b = new(batch)
	}
	defer s.releaseBatch(ctx, b)
	last, err := s.voteBatch(ctx, b, txns)
	if err != nil {
		return nil, err
	}
	err = voted(storage.Vote{Last: last, TID: txns[0].meta.TID})
	for i := 0; i < len(b.txns) && err == nil; i++ {
		p := b.txns[i]
		b.entries = slices.Grow(b.entries, len(p.records))
		if wait, err = p.enqueue(b.entries); err != nil {
			err = &storage.OutcomeUnknownError{TID: p.tid, Err: err}
		}
	}
	if err != nil {
		_ = s.queue.RollBack() // its failure blocks later votes
		return nil, err
	}
	return cmp.Or(wait, s.queue.Pace(len(txns))), nil
}

// voteBatch puts the blobs and records of txns on disk, and returns the tid that precedes them.
func (s *Storage) voteBatch(ctx context.Context, b *batch, txns []*txn) (storage.TID, error) {
	err := s.writable()
	if err == nil {
		err = s.checkFileIntact()
	}
	if err == nil {
		err = s.completePostponed() // first, because a truncation changes the tail (rule G1)
	}
	if err != nil {
		return 0, err
	}
	tail := s.queue.Tail()
	changes := 0
	for _, t := range txns {
		changes += len(t.changes)
	}
	b.records = slices.Grow(b.records, changes)
	b.latest.reset(changes)
	before := tail.TID
	for _, t := range txns {
		if err := t.chooseTID(tail.TID); err != nil {
			return 0, err
		}
		p := t.newPending(tail.End)
		if err := b.add(ctx, p, tail); err != nil {
			return 0, err
		}
		tail.End, tail.TID, tail.Checksummed = p.next, p.tid, p.checksummed
	}
	if err := s.adoptMagic(b.txns[0]); err != nil {
		return 0, err
	}
	return before, s.writeVoted(ctx, b.records, func() error {
		w := s.f.Append(ctx, b.places...)
		_, _ = w.Write(b.encoded) // Flush repeats the error
		if err := w.Flush(); err != nil {
			return s.ioError("write", err)
		}
		return nil
	})
}

// add lays out and encodes the next transaction, and installs its blobs.
func (b *batch) add(ctx context.Context, p *pending, tail commitqueue.Tail) error {
	s, changes, first := p.t.s, p.t.changes, len(b.records)
	b.txns = append(b.txns, p)
	p.records = b.records[first : first : first+len(changes)]
	for i := range changes {
		c := &changes[i]
		r := p.recordFor(c.oid)
		r.Size, r.body, r.blob = c.size, c.payload, c.blob
	}
	b.records = b.records[:first+len(p.records)]
	p.addFooter(tail)
	if err := p.layOut(); err != nil {
		return err
	}
	s.mu.RLock()
	for i := range p.records {
		r := &p.records[i]
		if r.Prev = b.latest.swap(r.OID, r.Pos); r.Prev == 0 {
			r.Prev = s.index.Get(r.OID)
		}
	}
	s.mu.RUnlock()
	b.encoded, b.places = p.appendTo(b.encoded), append(b.places, p.place())
	return p.installBlobs(ctx)
}

// appendTo appends the transaction as Storage.write writes it. Its data must be in memory.
func (p *pending) appendTo(b []byte) []byte {
	meta, length, start := p.t.meta, p.next-datafs.TrailerLen-p.pos, len(b)
	meta.Extension = p.extension
	b = datafs.AppendTxnHeader(b, datafs.StatusCheckpoint, length, &meta)
	records := len(b)
	for i := range p.records {
		r := &p.records[i]
		b = append(datafs.AppendRecordHeader(b, &r.RecordHeader), r.body.data...)
	}
	b = datafs.AppendLength(b, length)
	if p.checksummed {
		p.footer.Length = uint32(length)
		datafs.WriteFooter(b[start:records], p.footer, datafs.AddSum(0, b[records:]))
	}
	return b
}

// releaseBatch recycles b, and removes the blobs of the transactions that were not queued. The
// caller holds the commit lock.
func (s *Storage) releaseBatch(ctx context.Context, b *batch) {
	for _, p := range b.txns {
		p.removeInstalled(ctx)
	}
	clear(b.txns)
	clear(b.records)
	b.txns = b.txns[:0]
	b.records = b.records[:0]
	b.encoded = b.encoded[:0]
	b.places = b.places[:0]
	s.voter.batches.Put(b)
}
