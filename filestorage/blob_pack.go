package filestorage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/blobdir"
	"github.com/zeoraid/raidstorage/internal/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// removeBlobs is the last step of a pack: it removes the blobs of revisions that the
// file had before and has no more. If the old file is kept, they are moved to
// BlobDir.old, where the others get a second name, as in Python, so that the old file
// and that directory are what the database was.
//
// If it is interrupted the next Open goes on, see blob_pack.go. Of the blobs that belong to
// neither file it removes only those of rolled-back transactions, see blob_pack.go; it does
// so even if the file had nothing to free.
func (p *packer) removeBlobs() error {
	s := p.s
	switched := p.out != nil && p.out.adopted
	if s.blobs == nil || !switched && (!p.rollbacks || p.packPos <= magicLen || s.truncations.Load() != p.truncations) {
		return nil
	}
	names, err := s.blobs.list(p.ctx)
	if err != nil {
		return s.ioError("pack: list blobs", err)
	}
	if _, err := p.sweep(names, switched, !s.dropOld); err != nil || !switched {
		return err
	}
	if err := s.finishSweep(); err != nil {
		return s.ioError("pack: remove the old file", err)
	}
	return nil
}

// sweep removes those of the blobs that the storage no longer needs, and returns how many they
// were. switched says that p reads the file as it was before a pack, not the storage's own.
// keep has them kept in BlobDir.old, if that can be.
func (p *packer) sweep(names []blobName, switched, keep bool) (n int, err error) {
	s := p.s
	before, needed := make([]bool, len(names)), liveBlobs{names: names, marks: make([]bool, len(names)), pos: magicLen}
	if len(names) > 0 { // else both files need not be read
		if switched {
			if err := p.markBefore(names, before); err != nil {
				return 0, err
			}
		}
		if needed.r, err = s.newLogReader(p.ctx); err != nil {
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
	rolledBack, err := p.rolledBack(names, unknown)
	if err != nil {
		return 0, err
	}
	gone = append(gone, rolledBack...)
	if keep && (switched || len(gone) > 0) {
		if keep, err = s.makeOldBlobs(switched); err != nil {
			return 0, err
		}
	}
	for some := range slices.Chunk(gone, blobRemoveBatch) {
		removed, err := needed.remove(some, keep)
		if n += removed; err != nil {
			return n, err
		}
	}
	if keep {
		err = p.linkOld(names, stay)
	}
	return n, err
}

// makeOldBlobs makes BlobDir.old, and returns false if nothing can be kept there.
func (s *Storage) makeOldBlobs(empty bool) (bool, error) {
	can, err := s.blobs.makeOld(empty)
	if err != nil {
		return false, s.ioError("pack: keep the old blobs", err)
	}
	if !can {
		s.log.Warn("not keeping blobs removed by pack: the blob directory is a separate volume", "backend", s.path, "directory", s.blobs.path)
	}
	return can, nil
}

// linkOld gives blobs that stay a second name in BlobDir.old.
func (p *packer) linkOld(names []blobName, stay []int) error {
	for _, i := range stay {
		if err := p.interrupted(); err != nil {
			return err
		}
		if err := p.s.blobs.discard(names[i], true, true); err != nil {
			return p.s.ioError("pack: keep a blob", err)
		}
	}
	return nil
}

// markBlob sets marks[i] if names[i] is that of the record.
func markBlob(names []blobName, marks []bool, rec recordHeader) {
	if i, found := slices.BinarySearchFunc(names, blobName{rec.oid, rec.tid}, compareNames); found {
		marks[i] = true
	}
}

// markBefore marks the blobs whose records are in the file that was packed.
func (p *packer) markBefore(names []blobName, marks []bool) error {
	p.rewind()
	_, err := p.transactions(magicLen, p.end, func(h txnHeader) (bool, error) {
		return true, p.records(h, func(rec recordHeader) error {
			markBlob(names, marks, rec)
			return nil
		})
	})
	return err
}

// markBlobs marks the blobs whose records are in the log from pos on.
func (r *logReader) markBlobs(pos int64, names []blobName, marks []bool) error {
	for pos < r.end {
		h, err := r.header(pos)
		if err != nil {
			return err
		}
		err = r.step(func() (*defect, error) {
			return r.w.eachRecord(h, func(rec recordHeader) { markBlob(names, marks, rec) })
		})
		if err != nil {
			return err
		}
		pos = h.next()
	}
	return nil
}

// old is where what a pack removes is kept.
func (d *blobDir) old() *blobDir {
	return &blobDir{path: d.path + oldSuffix, layout: d.layout, sync: d.sync, mkdirLock: make(chan struct{}, 1), syncFile: d.syncFile}
}

// makeOld makes the directory for what a pack removes; empty removes what is there of the
// pack before. It returns false if nothing can be moved there, as the blob directory is a
// volume of its own: copies would take as much again of another disk, perhaps a small one.
func (d *blobDir) makeOld(empty bool) (bool, error) {
	old := d.old()
	var err error
	if empty {
		err = os.RemoveAll(old.path)
	}
	made := !exists(old.path)
	if err == nil && made {
		if err = os.Mkdir(old.path, d.mode()); err == nil {
			err = d.chown(old.path)
		}
	}
	if osfile.IsDenied(err) {
		return false, nil
	}
	if err == nil && made {
		err = old.writeMarker(blobdir.Marker, old.layout)
	}
	if err != nil {
		return false, err
	}
	probe := filepath.Join(old.path, blobTempPrefix+blobTempSuffix)
	if err := os.Link(filepath.Join(d.path, blobIDFile), probe); !errors.Is(err, syscall.EXDEV) {
		return true, ignoreMissing(os.Remove(probe))
	}
	if made {
		err = os.RemoveAll(old.path)
	}
	return false, err
}

// discard removes a blob that is not needed any more; keep has it moved to the old
// directory, and one that is needed linked there. Blobs on another file system are not
// kept, for the reason that makeOld gives.
func (d *blobDir) discard(name blobName, needed, keep bool) error {
	from := d.file(name.oid, name.tid)
	if keep {
		old := d.old()
		old.sync = false // a crash may take what was to go
		to := old.file(name.oid, name.tid)
		if err := old.makeDir(filepath.Dir(to), 0o777); err != nil {
			return err
		}
		if needed {
			if err := os.Link(from, to); err == nil || errors.Is(err, syscall.EXDEV) {
				return nil
			}
			return ignoreMissing(d.link(from, to))
		}
		if err := os.Rename(from, to); err != nil && !errors.Is(err, syscall.EXDEV) {
			return ignoreMissing(err)
		}
	}
	if needed {
		return nil
	}
	if err := ignoreMissing(os.Remove(from)); err != nil {
		return err
	}
	d.removeEmpty(name.oid)
	return nil
}

// liveBlobs tells which of some blobs the log has, as far as it has read the log. A blob that
// nobody needed may be needed again: a recovery brings back transactions that the file had before.
// They put their blobs in place with the commit lock held, so whoever removes one asks again with it held.
type liveBlobs struct {
	r     *logReader
	names []blobName // in order of oid and tid
	marks []bool
	pos   int64 // up to where the log was read
}

// blobRemoveBatch is how many blobs are removed while commits wait: for about a millisecond.
const blobRemoveBatch = 16

// catchUp reads what came into the log since, and what waits for the disk. An error, if
// transactions were cut off.
func (b *liveBlobs) catchUp() error {
	s, r := b.r.s, b.r
	s.mu.RLock()
	end, queue := s.end, s.queue
	s.mu.RUnlock()
	for _, p := range queue {
		for i := range p.records {
			markBlob(b.names, b.marks, p.records[i].recordHeader)
		}
	}
	r.end, r.w.end, r.w.n = end, end, 0
	if err := r.step(func() (*defect, error) { return nil, nil }); err != nil {
		return err
	}
	if err := r.markBlobs(b.pos, b.names, b.marks); err != nil {
		return err
	}
	b.pos = end
	return nil
}

// remove removes those of the blobs, given by their places in names, that are still not needed,
// and returns how many they were. keep is that of discard.
func (b *liveBlobs) remove(places []int, keep bool) (n int, err error) {
	if err := b.catchUp(); err != nil { // so that little is left to read while commits wait
		return 0, err
	}
	s := b.r.s
	if err := s.lockCommit(b.r.ctx); err != nil {
		return 0, err
	}
	defer func() { <-s.commit }()
	// After a failed fsync, the next open may find transactions that the log lacks now.
	if err := s.writable(); err != nil {
		return 0, err
	}
	if err := b.catchUp(); err != nil {
		return 0, err
	}
	for _, i := range places {
		if err := s.blobs.discard(b.names[i], b.marks[i], keep); err != nil {
			return n, s.ioError("pack: remove blob", err)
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

// ownsBlobDir reports whether blobs that the log lacks may be judged by it: not while it is an
// unfinished copy, or another file than the one that an interrupted pack left.
func (s *Storage) ownsBlobDir() bool {
	return !exists(s.path+unsweptSuffix) && !exists(s.path+copyingSuffix)
}

// rolledBack returns those of the blobs at the indexes unknown in names, of which the log has no
// records, that belong to rolled-back transactions.
func (p *packer) rolledBack(names []blobName, unknown []int) ([]int, error) {
	if !p.rollbacks || len(unknown) == 0 {
		return nil, nil
	}
	tids := make([]storage.TID, len(unknown))
	for i, at := range unknown {
		tids[i] = names[at].tid
	}
	slices.Sort(tids)
	tids = slices.Compact(tids)
	logged := make(map[storage.TID]bool)
	borders := make(map[int]bool) // places in tids at which a transaction of the log lies between two
	first := storage.MaxTID
	p.rewind()
	_, err := p.transactions(magicLen, p.end, func(h txnHeader) (bool, error) {
		first = min(first, h.tid)
		if i, found := slices.BinarySearch(tids, h.tid); found {
			logged[h.tid] = true
		} else if i > 0 && i < len(tids) {
			borders[i] = true
		}
		return true, nil
	})
	if err != nil {
		return nil, err
	}
	if len(unknown) == len(names) || len(borders) >= maxRollbacks {
		p.s.log.Warn("keeping orphaned blobs: they may belong to another database", "backend", p.s.path,
			"directory", p.s.blobs.path, "blobs", len(unknown), "hint", "list them with zeoraid fs check -live -blob-dir")
		return nil, nil
	}
	gone := slices.DeleteFunc(unknown, func(i int) bool {
		tid := names[i].tid
		return logged[tid] || tid < first || tid > p.through && p.through < p.last
	})
	if len(gone) > 0 {
		p.s.log.Info("removing blobs of rolled-back transactions", "backend", p.s.path, "blobs", len(gone))
	}
	return gone, nil
}

// A pack removes blobs when its file is in place already. If it is interrupted there, nobody
// would know any more which blobs are of no use. So from before the switch until they are
// removed there is a file Data.fs.unswept, and the old file is kept, whatever the options say.
// The next Open, or pack, finishes the work with it.
//
// By then the data file may be another one: a new one, which a recovery fills, or one from a backup. What
// its log does not know may be all that is left of something. So the note holds the last transaction
// of the packed file, and nothing is removed, the old file neither, while the log lacks that. A
// recovery brings it, and the Open or pack after that cleans up.
const unsweptSuffix = ".unswept"

// writeSweepMarker says that the blobs of the old file are to be removed. The packed one has no other
// name yet than that of a pack.
func (s *Storage) writeSweepMarker() error {
	f, err := s.dir.Create(s.path + unsweptSuffix)
	if err != nil {
		return err
	}
	if last, err := lastTIDOf(s.realPath + packSuffix); err == nil {
		_, _ = f.WriteAt([]byte(last.String()), 0) // an empty note nearly always does, too: a full disk is to be packed
	}
	return f.Close()
}

// lastPacked returns the last transaction of the file that the interrupted pack has made. Where the
// note does not tell, as those of earlier versions, it is taken to be that of the old file: the pack has
// dropped it only if all of it was garbage.
func (s *Storage) lastPacked() (storage.TID, error) {
	note, err := os.ReadFile(s.path + unsweptSuffix)
	if err != nil {
		return 0, err
	}
	if last, err := storage.ParseTID(string(note)); err == nil {
		return last, nil
	}
	return lastTIDOf(s.realPath + oldSuffix)
}

// lastTIDOf returns the last transaction of the data file at path.
func lastTIDOf(path string) (last storage.TID, err error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	w := window{r: f, end: info.Size(), back: true}
	h, bad, err := w.before(info.Size())
	if bad != nil {
		err = fmt.Errorf("%s: %s", path, bad.reason)
	}
	return h.tid, err
}

// checkPackedLog returns an error unless the log has what the interrupted pack has left.
func (s *Storage) checkPackedLog(ctx context.Context) error {
	last, err := s.lastPacked()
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

// finishSweep says that they are.
func (s *Storage) finishSweep() error {
	if s.dropOld {
		if err := removeIfExists(s.dir, s.realPath+oldSuffix); err != nil {
			return err
		}
	}
	return removeIfExists(s.dir, s.path+unsweptSuffix)
}

// startSweep finishes in the background what a pack left. Open calls it.
func (s *Storage) startSweep() {
	if !exists(s.path + unsweptSuffix) {
		return
	}
	s.calls.Go(func() { // ends soon when the storage is closed
		select {
		case s.packing <- struct{}{}:
			defer func() { <-s.packing }()
			s.resumeSweep(context.Background())
		case <-s.closing:
		}
	})
}

// resumeSweep removes the blobs that an interrupted pack should have removed. The caller holds
// packing.
func (s *Storage) resumeSweep(ctx context.Context) {
	if !exists(s.path+unsweptSuffix) || s.blobs == nil {
		return
	}
	n, err := s.sweepOldFile(ctx, s.realPath+oldSuffix)
	if err == nil || isMissing(err) {
		err = s.finishSweep()
	}
	if err != nil {
		s.log.Warn("failed to remove blobs left by a pack", "backend", s.path, "err", err)
		return
	}
	s.log.Info("removed blobs left by an interrupted pack", "backend", s.path, "blobs", n)
}

// sweepOldFile removes the blobs that only the file at old has, and returns how many they were.
func (s *Storage) sweepOldFile(ctx context.Context, old string) (n int, err error) {
	f, err := os.Open(old)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if err := s.checkPackedLog(ctx); err != nil {
		return 0, err
	}
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	p := &packer{s: s, ctx: ctx, f: f, w: window{r: f, buf: make([]byte, packBuffer)}}
	p.grow(info.Size())
	names, err := s.blobs.list(ctx)
	if err != nil {
		return 0, err
	}
	return p.sweep(names, true, false)
}
