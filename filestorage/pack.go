package filestorage

import (
	"context"
	"io"
	"time"

	"github.com/zeoraid/raidstorage/internal/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// How a pack goes, and why it can stop anywhere:
//
//  1. Read the log up to the pack time: where was each object then (pack_scan.go)?
//  2. With garbage collection, follow the references from the root object and from
//     all that was written later (pack_scan.go).
//  3. Write what stays to Data.fs.pack, then all that came after the pack time,
//     with its pointers moved (pack_copy.go). Readers and committers go on; what
//     they commit meanwhile is copied in further rounds, until little is left.
//  4. Take the commit lock, copy that little, sync Data.fs.pack.
//  5. Remove Data.fs.index and Data.fs.old, link Data.fs to Data.fs.old, sync the
//     directory. A whole Data.fs is there all the time: Python renames it away
//     first, and a crash then leaves none.
//  6. Rename Data.fs.pack to Data.fs, sync the directory, go on with the new file,
//     release the lock (pack_switch.go).
//  7. Remove the blobs of the revisions that are gone or were rolled back (blob_pack.go).
//
// Before the rename of step 6 the database is what it was, after it it is packed.
// Data.fs.pack is of no use to anybody before that: the next open removes it.
// No commit may be acknowledged between the rename and the sync that makes it
// durable, else a crash could bring the old file back without that commit.

// Pack removes old revisions and, with opts.GC, unreachable objects. It implements
// [storage.Packer] and follows the rules of Python's FileStorage: packing the same log to
// the same time produces the same file, byte for byte, apart from checksums.
//
// A pack that would free nothing leaves the file unchanged, including the status of its
// transactions. So does a redundant pack, that is, a pack of a log that was already packed to
// the same or a later time or has not grown since. Both cases are logged and are not errors.
//
// Pack handles these cases, in which Python's pack fails or loses data:
//
//   - An object that is unreachable at the pack time is kept if a later record refers to
//     it, even a record committed during the pack.
//   - A reference to a nonexistent object does not stop the pack.
//   - A record after the pack time that reuses the data of a dropped revision receives its
//     own copy of the data. With opts.GC the reused revision is kept, as in Python.
//
// If the caller has decided the garbage set (see [storage.PackOptions]), those objects are
// dropped even if Python would consider the pack redundant. The last transaction up to the
// pack time is then kept, even if it has no records left.
//
// With opts.GC, Pack returns a [*storage.InvalidError] if there are objects but no root
// object, because all of them would be garbage, and a [*storage.CorruptError] if a
// transaction fails its checksum. It returns a [*storage.TIDOrderError] if
// [Storage.TruncateAfter] removes transactions concurrently.
//
// A second Pack waits for the first to complete. Commits wait only during the switch to the
// new file, and the length of that pause is logged. Pack needs about 7 bytes of additional
// memory per object, plus a few MiB.
func (s *Storage) Pack(ctx context.Context, opts storage.PackOptions) error {
	leave, err := s.enterPack(ctx)
	if err != nil {
		return err
	}
	defer leave()
	start := time.Now()
	s.resumeSweep(ctx)
	p, err := s.newPacker(ctx, opts)
	if p == nil || err != nil {
		return err
	}
	defer s.unpin(p.src)
	p.rollbacks = s.ownsBlobDir()
	if err := p.pack(); err != nil {
		return p.explain(err)
	}
	if err := p.removeBlobs(); err != nil { // the file is packed all the same
		return err
	}
	s.log.Info("packed", "backend", s.path, "tid", opts.Through, "gc", opts.GC, "outcome", p.outcome,
		"bytes_before", p.before, "bytes", p.after, "duration", time.Since(start), "commits_waited", p.locked)
	return nil
}

// enterPack makes this call the only one that packs.
func (s *Storage) enterPack(ctx context.Context) (leave func(), err error) {
	if err := s.enterContext(ctx); err != nil {
		return nil, err
	}
	select {
	case s.packing <- struct{}{}:
		return func() { <-s.packing; s.calls.Done() }, nil
	case <-ctx.Done():
		err = ctx.Err()
	case <-s.closing:
		err = storage.ErrClosed
	}
	s.calls.Done()
	return nil, err
}

// packer is one run of Pack.
type packer struct {
	s           *Storage
	ctx         context.Context
	through     storage.TID
	gc          bool
	garbage     []storage.OID // what to drop, if decided
	decided     bool
	finding     bool        // only finds out what is garbage
	src         *source     // what is packed
	f           io.ReaderAt // its file
	truncations uint64      // see Storage.cuts
	last        storage.TID
	end         int64  // of what is known of the file
	w           window // reads it from front to back
	earlier     window // reads what records point back to

	packPos  int64           // of the first transaction after the pack time
	unpacked bool            // whether a transaction before it has another status than packed
	cur      *oidindex.Index // of the records that were current then; while they are copied, see copyPacked
	marks    *oidindex.Marks // the reachable ones of those, with gc
	tracers  []*tracer
	// kept has the records before packPos that later ones point back to and that
	// stay, and their positions in the new file as soon as they are there.
	kept map[int64]int64
	// repeated are the objects that kept is about, while finding and estimating.
	repeated map[storage.OID]bool
	later    *laterRefs // see FindKept; nil: nobody asks
	mismatch *defect    // the first transaction up to the pack time that has changed, see pack_scan.go

	out     *packWriter
	sums    window // for the checksums of what is copied
	copying int64  // where the transaction being copied is in the old file
	copied  bool   // whether the one being copied is not known to be as it was committed
	// damaged tells whether the one being copied is known not to be so, and sources whether those
	// are that it repeats, by their places in the old file.
	damaged        bool
	damagedSources map[int64]bool
	header         []byte           // the header of the transaction being copied, if it has a seal
	index          *oidindex.Index  // of the new file; made of cur, which is nil then
	newPackPos     int64            // where the copy of what is before packPos ends
	shifts         []shift          // of what is after packPos
	entries        []oidindex.Entry // of the transaction being copied
	indexed        int64            // what the saved index of the new file covers

	rollbacks bool // whether the blobs of rolled-back transactions are removed, too

	outcome       string
	before, after int64
	locked        time.Duration
}

// maxPackAttempts bounds how often what is committed meanwhile makes a pack begin again.
const maxPackAttempts = 4

// newPacker returns nil if there is nothing that a pack could do.
func (s *Storage) newPacker(ctx context.Context, opts storage.PackOptions) (*packer, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if err := s.writableLocked(); err != nil {
		return nil, err
	}
	if s.index.Len() == 0 {
		return nil, nil
	}
	p := &packer{
		s: s, ctx: ctx, through: opts.Through, gc: opts.GC && !opts.Decided, garbage: opts.Garbage, decided: opts.Decided, src: s.pinLocked(), truncations: s.truncations.Load(), last: s.last,
		kept: make(map[int64]int64), before: s.end,
	}
	p.f = p.src.file // long reads are no faster through a mapping
	p.w = window{r: p.f, buf: make([]byte, packBuffer)}
	p.earlier = window{r: p.f}
	p.grow(s.stableEndLocked())
	return p, nil
}

// stableEndLocked is the end of what the file has for certain: not of deferred
// transactions, which readers see but whose status is 'c' still.
func (s *Storage) stableEndLocked() int64 {
	if len(s.deferred) > 0 {
		return s.deferred[0].pos
	}
	return s.end
}

// grow takes note that the file has transactions up to end.
func (p *packer) grow(end int64) {
	p.end = end
	p.w.end, p.earlier.end = end, end
	p.w.n = 0
}

// packBuffer is how much is read and written at a time.
const packBuffer = 256 << 10

func (p *packer) pack() error {
	if nothing, err := p.read(); nothing || err != nil {
		return err
	}
	for range maxPackAttempts {
		if p.cur == nil { // became the index of the file that was of no use
			if err := p.readToPackTime(); err != nil {
				return err
			}
		}
		if p.marks != nil && !p.decided {
			if err := p.markReachable(); err != nil {
				return err
			}
		}
		again, err := p.rewrite()
		if !again || err != nil {
			return err
		}
	}
	return &storage.InvalidError{Op: "pack", Reason: "unreachable objects keep being referenced again during the pack; pack to an earlier time"}
}

// read reads the log as far as it is known, and tells whether there is nothing to pack.
func (p *packer) read() (nothing bool, err error) {
	if err := p.readToPackTime(); err != nil {
		return false, err
	}
	if p.packPos == magicLen {
		p.leaveUnchanged("no transactions before the pack time")
		return true, nil
	}
	redundant, err := p.redundant()
	if err != nil {
		return false, err
	}
	if redundant && len(p.garbage) == 0 {
		p.leaveUnchanged("redundant: already packed to this time or later, or nothing was committed since")
		return true, nil
	}
	if err := p.startMarks(); err != nil {
		return false, err
	}
	return false, p.readLater(p.packPos)
}

// startMarks marks the root object, or all that is not decided to be garbage.
func (p *packer) startMarks() error {
	switch {
	case p.decided && len(p.garbage) > 0:
		p.marks = oidindex.NewMarks(p.cur)
		p.marks.AddAllBut(p.garbage)
	case p.gc && p.mismatch != nil:
		return p.s.corrupt(p.mismatch)
	case p.gc && p.cur.Len() > 0:
		if p.cur.Get(0) == 0 {
			return &storage.InvalidError{Op: "pack", Reason: "there was no root object at the pack time, so all objects would be garbage"}
		}
		p.marks = oidindex.NewMarks(p.cur)
		p.marks.Add(0)
	}
	return nil
}

// leaveUnchanged notes an end that left the file as it was.
func (p *packer) leaveUnchanged(outcome string) {
	p.outcome, p.after = outcome, p.before
}

// interrupted returns why the pack must not go on.
func (p *packer) interrupted() error {
	select {
	case <-p.s.closing:
		return storage.ErrClosed
	default:
		return p.ctx.Err()
	}
}

// explain returns what made the pack fail with err: bytes that a truncation took
// away are no damage.
func (p *packer) explain(err error) error {
	s := p.s
	if s.truncations.Load() == p.truncations || p.out != nil && p.out.adopted {
		return err
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	return &storage.TIDOrderError{TID: p.last, Last: s.last}
}

// transactions calls visit for each transaction from pos on, until it returns false
// or to is reached, and returns where that was.
func (p *packer) transactions(pos, to int64, visit func(txnHeader) (bool, error)) (int64, error) {
	for pos < to {
		if err := p.interrupted(); err != nil {
			return 0, err
		}
		h, bad, err := p.w.header(pos)
		if err := p.s.readError(bad, err); err != nil {
			return 0, err
		}
		if h.status == statusCheckpoint {
			return 0, p.s.corrupt(&defect{pos: pos, tid: h.tid, reason: "unfinished transaction before the end of the file"})
		}
		more, err := visit(h)
		if !more || err != nil {
			return pos, err
		}
		bad, err = p.w.trailer(h)
		if err := p.s.readError(bad, err); err != nil {
			return 0, err
		}
		pos = h.next()
	}
	return pos, nil
}

// records calls visit for each record of the transaction with header h.
func (p *packer) records(h txnHeader, visit func(recordHeader) error) error {
	const often = 4096
	for pos, n := h.records(), 1; pos < h.end(); n++ {
		rec, bad, err := p.w.record(pos, h)
		if err := p.s.readError(bad, err); err != nil {
			return err
		}
		if n%often == 0 {
			if err := p.interrupted(); err != nil {
				return err
			}
		}
		if err := visit(rec); err != nil {
			return err
		}
		pos = rec.next()
	}
	return nil
}

// dataSource follows back pointers to the record that has the data; its size is 0 if
// there is none.
func (p *packer) dataSource(rec recordHeader) (recordHeader, error) {
	for rec.size == 0 && rec.back != 0 {
		next, err := p.recordIn(p.f, rec.back, rec.pos)
		if err != nil {
			return rec, err
		}
		if next.oid != rec.oid {
			return rec, p.s.corrupt(&defect{pos: rec.back, oid: rec.oid, tid: next.tid, reason: "expected a record of this object, found a record of another object"})
		}
		rec = next
	}
	return rec, nil
}

// stableEnd is stableEndLocked.
func (p *packer) stableEnd() int64 {
	p.s.mu.RLock()
	defer p.s.mu.RUnlock()
	return p.s.stableEndLocked()
}

// rewind makes the window read from the beginning again.
func (p *packer) rewind() { p.w.off, p.w.n = 0, 0 }
