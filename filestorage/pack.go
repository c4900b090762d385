package filestorage

import (
	"context"
	"io"
	"runtime"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/disk/olddata"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// A pack has these steps, and can be interrupted at any point:
//
//   1. Read the log up to the pack time to find each object's current record (pack_scan.go).
//   2. With garbage collection, follow the references from the root object and from all later
//      records (pack_trace.go).
//   3. Write the retained records to Data.fs.pack, followed by all later transactions with adjusted
//      pointers (pack_copy.go). Reads and commits continue. New commits are copied in further rounds
//      until the backlog is small. The files that the previous pack has kept are removed first (pack_old.go).
//   4. Acquire the commit lock, copy the backlog and fsync Data.fs.pack.
//   5. Remove Data.fs.index, hard-link Data.fs to Data.fs.old, and fsync the
//      directory. A complete Data.fs exists throughout. Python renames it instead, so that a crash
//      can leave none.
//   6. Rename Data.fs.pack to Data.fs, fsync the directory, switch to the new file and release the
//      commit lock (pack_switch.go).
//   7. Remove the blobs of dropped and rolled-back revisions (blob_pack.go).
//
// The rename in step 6 is the commit point. Before it, the database is unchanged, and the next open
// removes Data.fs.pack. No commit may be acknowledged between the rename and the directory fsync,
// because a crash could restore the old file without that commit.

// Pack removes old revisions and, with opts.GC, unreachable objects. It implements
// [storage.Packer] and follows the rules of Python's FileStorage: packing the same log to
// the same time produces the same file, byte for byte, apart from checksums.
//
// A pack that would free nothing leaves the file unchanged, including the status of its
// transactions. So does a redundant pack, that is, a pack of a log that was already packed to
// the same or a later time or has not grown since. Both cases are logged and are not errors.
// Like any pack, they delete the Data.fs.old and BlobDir.old of the previous one, unless that
// one was interrupted.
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
// transaction is damaged. A pack without garbage collection keeps such a transaction, and the
// revisions that it replaces. Pack returns a [*storage.TIDOrderError] if
// [Storage.TruncateAfter] removes transactions concurrently.
//
// A second Pack waits for the first to complete. Commits wait only during the switch to the
// new file, and the length of that pause is logged. Pack reads the file sequentially, a few
// times. It needs about 7 bytes of additional memory per object, up to 16 more while it collects
// garbage, and a few MiB. The data of undone revisions may take another 64 MiB and 4 bytes per object.
func (s *Storage) Pack(ctx context.Context, opts storage.PackOptions) error {
	opts, err := s.spareReferenced(ctx, opts)
	if err != nil {
		return err
	}
	leave, err := s.enterPack(ctx)
	if err != nil {
		return err
	}
	defer leave()
	start := time.Now()
	p, err := s.resumePack(ctx, opts)
	if p == nil || err != nil {
		return err
	}
	defer p.src.Unpin()
	p.rollbacks = s.ownsBlobDir()
	if err := p.pack(); err != nil {
		return p.explain(err)
	}
	if err := p.cleanUp(); err != nil { // the file is packed regardless
		return err
	}
	s.log.Info("packed", "backend", s.path, "tid", opts.Through, "gc", opts.GC, "outcome", p.outcome,
		"bytes_before", p.before, "bytes", p.after, "duration", time.Since(start), "commits_waited", p.locked)
	return nil
}

// enterPack begins a call and acquires s.packs.lock. leave undoes both.
func (s *Storage) enterPack(ctx context.Context) (leave func(), err error) {
	if err := s.enterContext(ctx); err != nil {
		return nil, err
	}
	select {
	case s.packs.lock <- struct{}{}:
		return func() { <-s.packs.lock; s.calls.Done() }, nil
	case <-ctx.Done():
		err = ctx.Err()
	case <-s.closing:
		err = storage.ErrClosed
	}
	s.calls.Done()
	return nil, err
}

// packState is what a storage keeps between packs.
type packState struct {
	dropOld    bool
	references pickleref.Finder // nil if records are pickles
	oldFiles   *olddata.Lister

	lock   chan struct{} // held during a pack or a repair; guards the fields below
	staged *stagedPack   // Close uses it after all calls have returned
	// interrupted means that Open has found a pack's sweep pending, and no pack has started since.
	interrupted bool
}

// packer is the state of one pack.
type packer struct {
	s           *Storage
	ctx         context.Context
	through     storage.TID
	gc          bool
	garbage     []storage.OID // objects to drop, if decided is set
	decided     bool
	finding     bool        // whether the run only finds garbage
	src         *source     // the file being packed
	f           io.ReaderAt // reads src
	truncations uint64      // Storage.truncations at the start
	last        storage.TID
	end         int64         // end of the known part of the file
	w           datafs.Window // reads the file sequentially
	earlier     datafs.Window // reads the targets of back pointers

	packPos  int64           // position of the first transaction after the pack time
	unpacked bool            // whether a transaction before packPos is not packed yet
	cur      *oidindex.Index // records that were current at the pack time; see also copyPacked
	marks    *oidindex.Marks // reachable objects of cur; nil if nothing is collected
	summer   *recordSummer   // nil except in a prescan
	plainEnd int64           // from a prescan, or 0
	tracers  []*tracer
	search   search
	sources  sourceCache
	warmed   warmed
	// referenceLimit, if not 0, replaces the limit of search.refs. Only tests set it.
	referenceLimit int64
	// kept holds the retained records before packPos that later back pointers refer to. It maps
	// their old positions to their new ones, or to 0 until they are copied.
	kept map[int64]int64
	// repeated holds the objects of the records in kept. It is set only when finding or estimating.
	repeated map[storage.OID]bool
	later    *laterRefs // nil except in FindKept

	// See pack_damage.go.
	intactReplica bool                 // the garbage was found on a replica without damage
	refusal       error                // caused by the first damage up to the pack time
	retained      map[storage.OID]bool // objects with records that are in kept because of damage
	warned        bool                 // damage has been logged

	scratch   [datafs.MaxRecordHeaderLen]byte // a local array would be allocated for each transaction
	out       *logfile.Replacement
	sums      datafs.Window // reads transactions for their checksums
	copying   int64         // old position of the transaction being copied
	integrity integrity     // of that transaction
	// damagedSources caches sourceDamaged, by the transactions' old positions.
	damagedSources map[int64]bool
	header         []byte           // header of the transaction being copied, if it has a checksum
	index          *oidindex.Index  // index of the new file; converted from cur, which becomes nil
	newPackPos     int64            // position in the new file that corresponds to packPos
	shifts         []shift          // displacements of the records after packPos
	entries        []oidindex.Entry // records of the transaction being copied
	indexed        bool             // whether the index of the new file is staged

	keepsOld  bool // whether to keep the old files unless the pack frees something; see pack_old.go
	rollbacks bool // whether to remove the blobs of rolled-back transactions

	// A pack makes two passes: it reads the log, and then follows the references or copies the log.
	step     *progress.Step // nil if the caller does not follow the progress
	advance  int64          // the work done, in bytes of the log
	skipped  int64          // the work that belongs to another call; see pack_prescan.go
	sweeping *progress.Step // follows the removal of blobs at the end of a staged pack

	unyielded int64 // bytes of records since the pack last let other goroutines run

	outcome       string
	before, after int64
	locked        time.Duration
}

// maxPackAttempts bounds how often concurrent commits can restart a pack.
const maxPackAttempts = 4

// newPacker returns nil if the storage has no objects.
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
		kept: make(map[int64]int64), before: s.end, step: progress.StepOf(ctx),
	}
	p.intactReplica = opts.Decided && (opts.GC || len(opts.Garbage) > 0)
	p.f = p.src
	p.w = datafs.Window{File: p.f, Buf: make([]byte, packBuffer)}
	p.earlier = datafs.Window{File: p.f, Grows: true}
	p.sources.limit = sourceCacheBytes + sourceCachePerObject*int64(s.index.Len())
	p.grow(s.stableEndLocked())
	return p, nil
}

// stableEndLocked returns the end of the transactions whose status is final in the file. It
// excludes deferred transactions, which are visible but still have status 'c'.
func (s *Storage) stableEndLocked() int64 {
	if deferred := s.queue.Deferred(); len(deferred) > 0 {
		return min(deferred[0].Pos, s.end)
	}
	return s.end
}

// grow extends the known part of the file to end.
func (p *packer) grow(end int64) {
	p.end = end
	p.w.End, p.earlier.End = end, end
	p.w.Discard()
}

// packBuffer is the size of a pack's reads and writes.
const packBuffer = datafs.PassWindowSize

func (p *packer) pack() error {
	if nothing, err := p.read(); nothing || err != nil {
		return err
	}
	for range maxPackAttempts {
		if p.cur == nil { // consumed by the previous attempt
			if err := p.readToPackTime(); err != nil {
				return err
			}
		}
		if p.marks != nil && !p.decided {
			if err := p.markReachable(); err != nil {
				return err
			}
		}
		p.search = search{} // frees the references
		again, err := p.rewrite()
		if !again || err != nil {
			return err
		}
	}
	return &storage.InvalidError{Op: "pack", Reason: "unreachable objects keep being referenced again during the pack; pack to an earlier time"}
}

// read scans the known part of the log and reports whether there is nothing to pack.
func (p *packer) read() (nothing bool, err error) {
	if err := p.readToPackTime(); err != nil {
		return false, err
	}
	if p.packPos == datafs.MagicLen {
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
	return false, p.readLater(max(p.packPos, p.plainEnd))
}

// startMarks marks the root object or, if the garbage is decided, all other objects.
func (p *packer) startMarks() error {
	switch {
	case p.decided && len(p.garbage) > 0:
		p.marks = oidindex.NewMarks(p.cur)
		p.marks.AddAllBut(p.garbage)
	case p.refusal != nil:
		return p.refusal
	case p.gc && p.cur.Len() > 0:
		if p.cur.Get(0) == 0 {
			return &storage.InvalidError{Op: "pack", Reason: "there was no root object at the pack time, so all objects would be garbage"}
		}
		p.marks = oidindex.NewMarks(p.cur)
		p.marks.Add(0)
		if p.end > traceSpan {
			p.w.Buf = make([]byte, traceSpan)
			p.w.Discard()
		}
	}
	return nil
}

// leaveUnchanged records an outcome that leaves the file unchanged.
func (p *packer) leaveUnchanged(outcome string) {
	p.outcome, p.after = outcome, p.before
}

// interrupted returns an error if the storage is closing or the context is done.
func (p *packer) interrupted() error {
	select {
	case <-p.s.closing:
		return storage.ErrClosed
	default:
		return p.ctx.Err()
	}
}

// explain returns the cause of the failure err. After a concurrent truncation, that is the
// truncation, and not the apparent damage.
func (p *packer) explain(err error) error {
	s := p.s
	if s.truncations.Load() == p.truncations || p.out.Installed() {
		return err
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	return &storage.TIDOrderError{TID: p.last, Last: s.last}
}

// transactions calls visit for each transaction from pos up to to, until visit returns false. It
// returns the position at which it stopped.
func (p *packer) transactions(pos, to int64, visit func(datafs.TxnHeader) (bool, error)) (int64, error) {
	for pos < to {
		if err := p.interrupted(); err != nil {
			return 0, err
		}
		h, bad, err := p.w.Header(pos)
		if err := p.s.readError(bad, err); err != nil {
			return 0, err
		}
		if h.Status == datafs.StatusCheckpoint {
			return 0, p.s.corrupt(&datafs.Defect{Pos: pos, TID: h.TID, Reason: "unfinished transaction before the end of the file"})
		}
		more, err := visit(h)
		if !more || err != nil {
			return pos, err
		}
		bad, err = p.w.Trailer(h)
		if err := p.s.readError(bad, err); err != nil {
			return 0, err
		}
		p.report(h.Next() - pos)
		pos = h.Next()
	}
	return pos, nil
}

// report adds the work for n bytes of the log to the pack's progress.
func (p *packer) report(n int64) {
	if p.advance/datafs.ProgressInterval != (p.advance+n)/datafs.ProgressInterval {
		deadline.Report(p.ctx)
	}
	p.advance += n
	p.step.Report(p.advance, 2*p.end-p.skipped)
}

// records calls visit for each record of the transaction with header h.
func (p *packer) records(h datafs.TxnHeader, visit func(datafs.RecordHeader) error) error {
	const often = 4096
	var rec datafs.RecordHeader
	for pos, n := h.Records(), 1; pos < h.End(); n++ {
		if bad, err := p.w.ReadRecord(&rec, pos, &h); bad != nil || err != nil {
			return p.s.readError(bad, err)
		}
		if pos >= p.warmed.to || pos < p.warmed.from {
			p.warm(pos, h.End())
		}
		if p.unyielded += rec.Length(); p.unyielded >= packBuffer {
			p.unyielded = 0
			runtime.Gosched() // with few processors, a load would otherwise wait 10 ms for a preemption
		}
		if n%often == 0 {
			if err := p.interrupted(); err != nil {
				return err
			}
		}
		if err := visit(rec); err != nil {
			return err
		}
		pos = rec.Next()
	}
	return nil
}

// dataSource follows back pointers to the record that holds the data. The size of the result is 0
// for a deletion.
func (p *packer) dataSource(rec datafs.RecordHeader) (_ datafs.RecordHeader, err error) {
	for rec.Back != 0 && err == nil {
		rec, err = p.target(rec)
	}
	return rec, err
}

// target returns the record to which the back pointer of rec points.
func (p *packer) target(rec datafs.RecordHeader) (next datafs.RecordHeader, err error) {
	if held := p.sources.targets[rec.Back]; held != nil {
		next = held.RecordHeader
	} else if next, err = p.recordIn(p.f, rec.Back, rec.Pos); err != nil {
		return rec, err
	}
	if next.OID != rec.OID {
		return rec, p.s.corrupt(&datafs.Defect{Pos: rec.Back, OID: rec.OID, TID: next.TID, Reason: "expected a record of this object, found a record of another object"})
	}
	return next, nil
}

// stableEnd is Storage.stableEndLocked for a caller that does not hold mu.
func (p *packer) stableEnd() int64 {
	p.s.mu.RLock()
	defer p.s.mu.RUnlock()
	return p.s.stableEndLocked()
}
