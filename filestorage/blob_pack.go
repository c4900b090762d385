package filestorage

import (
	"context"
	"errors"
	"fmt"
	"math/bits"
	"os"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/storage"
)

// packSweep is step 7 of a pack. It removes the blobs of the revisions that the pack has
// dropped. If the old file is kept, they are moved to BlobDir.old and the remaining blobs are
// hard-linked there, as in Python, so that the old file and that directory form the old database.
//
// If the sweep is interrupted, the next Open resumes it; see unsweptSuffix. Of the blobs that
// belong to neither file, it removes only those of rolled-back transactions (see maxRollbacks), and
// does so even if the pack freed nothing.
type packSweep struct {
	r        *packReader    // reads the file as it was before the pack
	switched bool           // whether another file has replaced that one
	keep     bool           // whether to move the blobs to BlobDir.old where possible
	step     *progress.Step // may be nil

	rollbacks     bool        // whether to remove the blobs of rolled-back transactions
	through, last storage.TID // the pack time, and the last transaction at the start of the pack
}

// run sweeps the whole blob directory.
func (ps *packSweep) run() error {
	s := ps.r.s
	names, err := s.blobs.List(ps.r.ctx)
	if err != nil {
		return s.ioError("pack: list blobs", err)
	}
	if err := s.blobs.PruneSums(names, ps.r.interrupted); err != nil {
		return err
	}
	if _, err := ps.remove(names); err != nil || !ps.switched {
		return err
	}
	if err := s.finishSweep(); err != nil {
		return s.ioError("pack: remove the old file", err)
	}
	return nil
}

// remove removes the blobs among names that the storage no longer needs, and returns their number.
func (ps *packSweep) remove(names []blobstore.Name) (n int, err error) {
	s := ps.r.s
	if s.sharesBlobDir() {
		return 0, nil
	}
	set := newBlobSet(names)
	before, needed := make([]bool, len(names)), liveBlobs{blobSet: set, marks: make([]bool, len(names)), pos: datafs.MagicLen}
	if len(names) > 0 { // otherwise neither file has to be read
		if ps.switched {
			if err := ps.markBefore(set, before); err != nil {
				return 0, err
			}
		}
		if needed.r, err = s.newLogReader(ps.r.ctx); err != nil {
			return 0, err
		}
		defer needed.r.close()
		if err := needed.catchUp(); err != nil {
			return 0, err
		}
	}
	var gone, stay, unknown []int
	for i := range names {
		switch {
		case before[i] && needed.marks[i]:
			stay = append(stay, i)
		case before[i]:
			gone = append(gone, i)
		case !needed.marks[i]:
			unknown = append(unknown, i)
		}
	}
	rolledBack, err := ps.rolledBack(names, unknown)
	if err != nil {
		return 0, err
	}
	gone = append(gone, rolledBack...)
	doomed := make([]blobstore.Name, len(gone))
	for i, at := range gone {
		doomed[i] = names[at]
	}
	sweep, err := s.blobs.BeginSweep(ps.r.ctx, doomed, ps.switched, ps.keep)
	if err != nil {
		return 0, err
	}
	total := len(gone)
	if sweep.Keeps() {
		total += len(stay)
	}
	for some := range slices.Chunk(gone, blobRemoveBatch) {
		if s.sharesBlobDir() {
			return n, nil
		}
		removed, err := needed.remove(sweep, some)
		if n += removed; err != nil {
			return n, err
		}
		ps.step.Report(int64(n), int64(total))
	}
	if sweep.Keeps() {
		err = ps.linkOld(sweep, names, stay, total)
	}
	return n, err
}

// sharesBlobDir reports, with a warning, that another storage may need any of the blobs (rule K10). The sweep is
// then given up. A postponed one would remove those blobs as soon as the other storage stops.
func (s *Storage) sharesBlobDir() bool {
	shared := s.blobs.HasOtherWriter()
	if shared {
		s.log.Warn("pack keeps all blobs: another storage has the blob directory open", "backend", s.path,
			"directory", s.blobs.Dir(), "hint", "give each backend of each server its own blob-dir")
	}
	return shared
}

// linkOld hard-links the remaining blobs into BlobDir.old. They are the last of total blobs.
func (ps *packSweep) linkOld(sweep *blobstore.Sweep, names []blobstore.Name, stay []int, total int) error {
	for n, i := range stay {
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
func (ps *packSweep) markBefore(set *blobSet, marks []bool) error {
	ps.r.w.Rewind()
	_, err := ps.r.transactions(datafs.MagicLen, ps.r.end, func(h datafs.TxnHeader) (bool, error) {
		return true, ps.r.records(h, func(rec datafs.RecordHeader) error {
			set.mark(marks, rec)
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
	pos   int64 // end of the part of the log that has been read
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
	end := s.end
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
	b.pos = end
	return nil
}

// remove removes the blobs at the given indexes of names if they are still unused, and returns
// their number.
func (b *liveBlobs) remove(sweep *blobstore.Sweep, places []int) (n int, err error) {
	if err := b.catchUp(); err != nil { // leaves little to read under the commit lock
		return 0, err
	}
	s := b.r.s
	if err := s.queue.Lock(b.r.ctx); err != nil {
		return 0, err
	}
	defer s.queue.Unlock()
	// After a failed fsync, the next open may find transactions that the log lacks now.
	if err := s.writable(); err != nil {
		return 0, err
	}
	if err := b.catchUp(); err != nil {
		return 0, err
	}
	for _, i := range places {
		if err := sweep.Remove(b.names[i], b.marks[i]); err != nil {
			return n, err
		}
		if !b.marks[i] {
			n++
		}
	}
	return n, nil
}

// Restoring an older Data.fs leaves the blobs of later transactions behind, as does a crash during a
// commit. A pack removes such a blob if the log has no transaction with its tid, and that tid is after
// the first transaction and not after the pack time (rule K10). A pack of the whole log also removes
// those after the last transaction.
//
// Blobs of another database look the same. So none is removed unless the log owns a blob in the
// directory, and they lie in few gaps between transactions: each rollback makes one gap, whereas a
// database that shares the directory fills most of them.
const maxRollbacks = 16

// ownsBlobDir reports whether the log may decide about blobs that it does not refer to. It may not
// while it is an unfinished copy, or while the sweep of an interrupted pack is pending.
func (s *Storage) ownsBlobDir() bool {
	return !exists(s.path+unsweptSuffix) && !exists(s.path+copyingSuffix)
}

// rolledBack filters unknown, the indexes in names of blobs without a record, down to the blobs of
// rolled-back transactions.
func (ps *packSweep) rolledBack(names []blobstore.Name, unknown []int) ([]int, error) {
	if !ps.rollbacks || len(unknown) == 0 {
		return nil, nil
	}
	tids := make([]storage.TID, len(unknown))
	for i, at := range unknown {
		tids[i] = names[at].TID
	}
	slices.Sort(tids)
	tids = slices.Compact(tids)
	logged := make(map[storage.TID]bool)
	borders := make(map[int]bool) // indexes in tids that follow a logged transaction
	first := storage.MaxTID
	ps.r.w.Rewind()
	_, err := ps.r.transactions(datafs.MagicLen, ps.r.end, func(h datafs.TxnHeader) (bool, error) {
		first = min(first, h.TID)
		if i, found := slices.BinarySearch(tids, h.TID); found {
			logged[h.TID] = true
		} else if i > 0 && i < len(tids) {
			borders[i] = true
		}
		return true, nil
	})
	if err != nil {
		return nil, err
	}
	if len(unknown) == len(names) || len(borders) >= maxRollbacks {
		ps.r.s.log.Warn("keeping orphaned blobs: they may belong to another database", "backend", ps.r.s.path,
			"directory", ps.r.s.blobs.Dir(), "blobs", len(unknown),
			"hint", "to list them, run: "+cmdline.Build("fs", "check", "-live", "-blob-dir", cmdline.Path(ps.r.s.blobs.Dir()), cmdline.Path(ps.r.s.path)))
		return nil, nil
	}
	gone := slices.DeleteFunc(unknown, func(i int) bool {
		tid := names[i].TID
		predatesLog := tid < first
		isBeyondPack := tid > ps.through && ps.through < ps.last
		return logged[tid] || predatesLog || isBeyondPack
	})
	if len(gone) > 0 {
		ps.r.s.log.Info("removing blobs of rolled-back transactions", "backend", ps.r.s.path, "blobs", len(gone))
	}
	return gone, nil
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
	if !exists(s.path + unsweptSuffix) {
		return
	}
	s.packs.interrupted = true
	s.calls.Go(func() { // returns soon after Close is called
		select {
		case s.packs.lock <- struct{}{}:
			defer func() { <-s.packs.lock }()
			s.resumeSweep(context.Background())
		case <-s.closing:
		}
	})
}

// resumeSweep removes the blobs that an interrupted pack left behind. The caller holds s.packs.lock.
func (s *Storage) resumeSweep(ctx context.Context) {
	if !exists(s.path+unsweptSuffix) || s.blobs == nil {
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
	sweep := packSweep{r: new(s.newPackReader(ctx, f, f.Info().Size())), switched: true}
	names, err := s.blobs.List(ctx)
	if err != nil {
		return 0, err
	}
	s.saveOldBlobSums()
	return sweep.remove(names)
}
