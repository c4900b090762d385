package filestorage

import (
	"context"
	"errors"
	"fmt"
	"math/bits"
	"os"
	"slices"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/presence"
	"github.com/zeoraid/raidstorage/storage"
)

// packSweep is step 7 of a pack. It removes the blobs of the revisions that the pack has
// dropped. If the old file is kept, they are moved to BlobDir.old and the remaining blobs are
// hard-linked there, as in Python, so that the old file and that directory form the old database.
//
// If the sweep is interrupted, the next Open resumes it; see unsweptSuffix. Blobs that belong to
// neither file stay (blob_orphans.go).
type packSweep struct {
	r      *packReader    // reads the file as it was before the pack
	copied *copiedBlobs   // may be nil
	keep   bool           // whether to move the blobs to BlobDir.old where possible
	step   *progress.Step // may be nil
}

// sweptBytes sums up the blobs that packs have removed since the storage was opened.
type sweptBytes struct {
	removed atomic.Int64
	kept    atomic.Int64 // the part that was moved to BlobDir.old
}

func (b *sweptBytes) add(size int64, kept bool) {
	b.removed.Add(size)
	if kept {
		b.kept.Add(size)
	}
}

// run sweeps the whole blob directory.
func (ps *packSweep) run() error {
	s := ps.r.s
	live, err := ps.r.findLiveBlobs(ps.copied)
	if err != nil {
		return err
	}
	defer live.r.close()
	if err := s.blobs.PruneSums(live.names, ps.r.interrupted); err != nil {
		return err
	}
	if _, err := ps.remove(live); err != nil {
		return err
	}
	if err := s.finishSweep(); err != nil {
		return s.ioError("pack: remove the old file", err)
	}
	return s.reportOrphans(live)
}

// remove removes the blobs whose records only the old file has, and returns their number.
func (ps *packSweep) remove(live *liveBlobs) (n int, err error) {
	s, names := ps.r.s, live.names
	if s.sharesBlobDir() {
		return 0, nil
	}
	before := live.before
	if len(names) > 0 { // otherwise the old file need not be read
		if err := ps.markBefore(live); err != nil {
			return 0, err
		}
	}
	var gone, stay []int
	var doomed []blobstore.Name
	for i, name := range names {
		switch {
		case before[i] && live.marks[i]:
			stay = append(stay, i)
		case before[i]:
			gone, doomed = append(gone, i), append(doomed, name)
		}
	}
	sweep, err := s.blobs.BeginSweep(ps.r.ctx, doomed, ps.keep)
	if err != nil {
		return 0, err
	}
	total := len(gone)
	if sweep.Keeps() {
		total += len(stay)
	}
	loop := s.blobs.NewLoop()
	for some := range slices.Chunk(gone, blobRemoveBatch) {
		loop.Step(ps.r.ctx)
		if s.sharesBlobDir() {
			return n, nil
		}
		removed, err := live.remove(sweep, some)
		n += removed
		if err != nil {
			return n, err
		}
		ps.step.Report(int64(n), int64(total))
	}
	if sweep.Keeps() {
		err = ps.linkOld(sweep, names, stay, total)
	}
	return n, err
}

// sharesBlobDir reports, with a warning, that another storage may need any of the blobs (rule K10). Their removal is
// then given up. A postponed one would remove those blobs as soon as the other storage stops.
func (s *Storage) sharesBlobDir() bool {
	shared := s.blobs.HasOtherWriter()
	if shared {
		s.log.Warn("keeping all blobs: another storage has the blob directory open", "backend", s.path,
			"directory", s.blobs.Dir(), "hint", presence.Hint(s.blobs.Dir()))
	}
	return shared
}

// linkOld hard-links the remaining blobs into BlobDir.old. They are the last of total blobs.
func (ps *packSweep) linkOld(sweep *blobstore.Sweep, names []blobstore.Name, stay []int, total int) error {
	loop := ps.r.s.blobs.NewLoop()
	for n, i := range stay {
		loop.Step(ps.r.ctx)
		ps.step.Report(int64(total-len(stay)+n), int64(total))
		if err := ps.r.interrupted(); err != nil {
			return err
		}
		if err := sweep.LinkOld(names[i]); err != nil {
			return err
		}
	}
	return nil
}

// blobSet finds the blobs of records. Most records have none, and a search for each would grow with the number of blobs.
type blobSet struct {
	names []blobstore.Name // sorted by oid and tid
	oids  []uint64         // a bitmap of their oids, modulo its size, which is a power of two
}

func newBlobSet(names []blobstore.Name) *blobSet {
	s := &blobSet{names, make([]uint64, 1<<bits.Len(uint(len(names)/4)))}
	for _, name := range names {
		*s.word(name.OID) |= 1 << (name.OID % 64)
	}
	return s
}

func (s *blobSet) word(oid storage.OID) *uint64 { return &s.oids[uint64(oid/64)&uint64(len(s.oids)-1)] }

// mark sets marks[i] if s.names[i] belongs to rec.
func (s *blobSet) mark(marks []bool, rec datafs.RecordHeader) {
	if *s.word(rec.OID)&(1<<(rec.OID%64)) != 0 {
		blobstore.Mark(s.names, marks, blobstore.Name{OID: rec.OID, TID: rec.TID})
	}
}

// markBefore marks the blobs whose records are in the pre-pack file.
func (ps *packSweep) markBefore(live *liveBlobs) error {
	ps.r.w.Rewind()
	_, err := ps.r.transactions(live.oldPos, ps.r.end, func(h datafs.TxnHeader) (bool, error) {
		return true, ps.r.records(h, func(rec datafs.RecordHeader) error {
			live.mark(live.before, rec)
			return nil
		})
	})
	return err
}

// markBlobs marks the blobs whose records are in the log at or after pos.
func (r *logReader) markBlobs(pos int64, set *blobSet, marks []bool) error {
	for pos < r.end {
		h, err := r.header(pos)
		if err != nil {
			return err
		}
		err = r.step(func() (*datafs.Defect, error) {
			return r.w.EachRecord(h, func(rec datafs.RecordHeader) { set.mark(marks, rec) })
		})
		if err != nil {
			return err
		}
		pos = h.Next()
	}
	return nil
}

// liveBlobs tracks which of a set of blobs the log refers to. An unused blob can become live again,
// because a recovery restores transactions that the file had before. Votes install blobs under the
// commit lock, so a blob is checked again under that lock before it is removed.
type liveBlobs struct {
	*blobSet
	r     *logReader
	marks []bool
	pos   int64       // end of the part of the log that has been read
	last  storage.TID // the last transaction of that part

	// before marks the blobs whose records are in the pre-pack file before oldPos.
	before []bool
	oldPos int64
}

// findLiveBlobs lists the blob directory, and reads what copied lacks of the current log. copied may be nil. The caller
// must close the result's reader.
func (r *packReader) findLiveBlobs(copied *copiedBlobs) (*liveBlobs, error) {
	s := r.s
	names, err := s.blobs.List(r.ctx)
	if err != nil {
		return nil, s.ioError("pack: list blobs", err)
	}
	live := &liveBlobs{blobSet: newBlobSet(names), marks: make([]bool, len(names)), pos: datafs.MagicLen}
	live.before, live.oldPos = make([]bool, len(names)), datafs.MagicLen
	if live.r, err = s.newLogReader(r.ctx); err != nil {
		return nil, err
	}
	if len(names) == 0 { // the log need not be read
		return live, nil
	}
	copied.transfer(live)
	if err := live.catchUp(); err != nil {
		live.r.close()
		return nil, err
	}
	return live, nil
}

// blobRemoveBatch is the number of blobs removed under the commit lock at a time, which takes about
// a millisecond.
const blobRemoveBatch = 16

// catchUp reads the transactions that were added since the last call, including queued ones. It
// fails if the log was truncated.
func (b *liveBlobs) catchUp() error {
	s, r := b.r.s, b.r
	queued := s.queue.Queued() // first, because a transaction leaves the queue only after it is published
	s.mu.RLock()
	end, last := s.end, s.f.greatestTID(s.last)
	s.mu.RUnlock()
	for _, t := range queued {
		for _, r := range t.Records {
			b.mark(b.marks, datafs.RecordHeader{OID: r.OID, TID: t.TID})
		}
	}
	r.end, r.w.End = end, end
	r.w.Discard()
	if err := r.step(func() (*datafs.Defect, error) { return nil, nil }); err != nil {
		return err
	}
	if err := r.markBlobs(b.pos, b.blobSet, b.marks); err != nil {
		return err
	}
	b.pos, b.last = end, last
	return nil
}

// remove removes the blobs at the given indexes of names if they are still unused, and returns
// their number.
func (b *liveBlobs) remove(sweep *blobstore.Sweep, places []int) (n int, err error) {
	s := b.r.s
	sizes := make([]int64, len(places))
	for k, i := range places {
		sizes[k] = s.blobs.Weigh(b.r.ctx, b.names[i])
	}
	if err := b.catchUp(); err != nil { // leaves little to read under the commit lock
		return 0, err
	}
	if err := s.queue.Lock(b.r.ctx); err != nil {
		return 0, err
	}
	defer s.queue.Unlock()
	defer loadhint.JobOf(b.r.ctx).SuspendPacing()()
	// After a failed fsync, the next open may find transactions that the log lacks now.
	if err := s.writable(); err != nil {
		return 0, err
	}
	if err := b.catchUp(); err != nil {
		return 0, err
	}
	for k, i := range places {
		if err := sweep.Remove(b.names[i], b.marks[i]); err != nil {
			return n, err
		}
		if !b.marks[i] {
			n++
			s.packs.swept.add(sizes[k], sweep.Keeps())
		}
	}
	return n, nil
}

// A pack removes blobs after the packed file is in place. If it is interrupted then, only the old
// file shows which blobs are obsolete. The marker Data.fs.unswept therefore exists from before the
// switch until the blobs are removed, and the old file is kept that long regardless of the options.
// The next Open or pack completes the sweep.
//
// By then, the data file may have been replaced by a backup, or by a new file that a recovery is
// filling. Blobs that its log lacks may be the only remaining copies. The marker therefore holds
// the last tid of the packed file, and neither blobs nor the old file are removed while the log
// lacks that transaction. Once a recovery has restored it, the next Open or pack cleans up.
const unsweptSuffix = ".unswept"

// writeSweepMarker records that the blobs of the old file must be swept. The packed file is still
// named Data.fs.pack.
func (s *Storage) writeSweepMarker() error {
	f, err := s.data.FS.Create(s.path + unsweptSuffix)
	if err != nil {
		return err
	}
	if last, err := lastTIDOf(s.data.RealPath() + packSuffix); err == nil {
		_, _ = f.WriteAt([]byte(last.String()), 0) // optional, so that a full disk can be packed
	}
	return f.Close()
}

// lastPacked returns the last tid of the file that the interrupted pack wrote. If the marker is
// unreadable, or empty as in earlier versions, it returns the last tid of the old file. The two differ only if
// that whole transaction was garbage.
func (s *Storage) lastPacked() (storage.TID, error) {
	marker, err := os.ReadFile(s.path + unsweptSuffix)
	if err != nil && !osfile.IsBadSector(err) {
		return 0, err
	}
	if last, err := storage.ParseTID(string(marker)); err == nil {
		return last, nil
	}
	return lastTIDOf(s.data.RealPath() + oldSuffix)
}

// lastTIDOf returns the last tid of the data file at path.
func lastTIDOf(path string) (last storage.TID, err error) {
	f, err := logfile.OpenReader(path)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	info := f.Info()
	w := datafs.Window{File: f, End: info.Size(), Backward: true}
	h, bad, err := w.Before(info.Size())
	if bad != nil {
		err = fmt.Errorf("%s: %s", path, bad.Reason)
	}
	return h.TID, err
}

// checkPackedLog returns an error unless the log contains the result of the interrupted pack.
func (s *Storage) checkPackedLog(ctx context.Context) error {
	last, err := s.lastPacked()
	if err == nil {
		err = s.requireOrder(ctx)
	}
	if err != nil {
		return err
	}
	r, err := s.newLogReader(ctx)
	if err != nil {
		return err
	}
	defer r.close()
	pos, err := r.exact(last)
	if err == nil && pos == 0 {
		err = fmt.Errorf("the data file lacks transaction %v: it is incomplete or is not the file that was packed", last)
	}
	return err
}

// finishSweep removes the sweep marker, and the old file unless it is to be kept.
func (s *Storage) finishSweep() error {
	if s.packs.dropOld {
		if err := errors.Join(s.removeOldFile(), s.removeOldSums()); err != nil {
			return err
		}
	}
	return vfs.RemoveIfExists(s.data.FS, s.path+unsweptSuffix)
}

// startSweep resumes the sweep of an interrupted pack in the background.
func (s *Storage) startSweep() {
	if !osfile.Exists(s.path + unsweptSuffix) {
		return
	}
	s.packs.interrupted = true
	s.calls.Go(func() { // returns soon after Close is called
		select {
		case s.packs.lock <- struct{}{}:
			defer func() { <-s.packs.lock }()
			s.resumeSweep(loadhint.Background(context.Background()))
		case <-s.closing:
		}
	})
}

// resumeSweep removes the blobs that an interrupted pack left behind. The caller holds s.packs.lock.
func (s *Storage) resumeSweep(ctx context.Context) {
	if !osfile.Exists(s.path+unsweptSuffix) || s.blobs == nil {
		return
	}
	n, err := s.sweepOldFile(ctx, s.data.RealPath()+oldSuffix)
	if err == nil || isMissing(err) {
		err = s.finishSweep()
	}
	if err != nil {
		s.log.Warn("failed to remove blobs left by a pack", "backend", s.path, "err", err)
		return
	}
	s.log.Info("removed blobs left by an interrupted pack", "backend", s.path, "blobs", n)
}

// sweepOldFile removes the blobs that only the file at old refers to, and returns their number.
func (s *Storage) sweepOldFile(ctx context.Context, old string) (n int, err error) {
	f, err := logfile.OpenReader(old)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if err := s.checkPackedLog(ctx); err != nil {
		return 0, err
	}
	sweep := packSweep{r: new(s.newPackReader(ctx, f, f.Info().Size()))}
	s.saveOldBlobSums()
	live, err := sweep.r.findLiveBlobs(nil)
	if err != nil {
		return 0, err
	}
	defer live.r.close()
	return sweep.remove(live)
}
