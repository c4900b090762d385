package filestorage

import (
	"errors"
	"io"
	"os"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
)

// Suffixes of a pack's files, as in Python.
const (
	packSuffix = logfile.ReplacementSuffix
	oldSuffix  = ".old"
)

// Concurrent commits are copied without the commit lock until at most smallBacklog bytes remain.
// maxCatchUpRounds bounds this if commits arrive faster than they are copied.
const (
	maxCatchUpRounds = 16
	smallBacklog     = 1 << 20
)

// rewrite writes the new file and switches to it. It returns true if a concurrent commit refers to
// an object that was not copied. The pack must then restart with that object marked.
func (p *packer) rewrite() (again bool, err error) {
	defer p.discard()
	if nothing, err := p.copyAll(); nothing || err != nil {
		return false, err
	}
	if again, err := p.catchUp(); again || err != nil {
		return again, err
	}
	return p.switchOver()
}

// discard stops the writer, and removes the new file unless the storage has adopted it.
func (p *packer) discard() {
	if p.out != nil {
		p.out.Close()
		_ = p.s.saver.Unstage() // the next open tries again
	}
}

// copyAll copies the known part of the log to the new file, and reports whether there is nothing to
// free.
func (p *packer) copyAll() (nothing bool, err error) {
	s := p.s
	if nothing, err := p.repeatsInVain(); nothing || err != nil {
		p.leaveUnchanged("nothing to free")
		return nothing, err
	}
	if err := p.removeOld(); err != nil { // frees the space first, as Python does
		return false, err
	}
	out, err := s.data.NewReplacement(s.sync, p.src.Coverage().Uncompared || !p.src.Checks())
	if err != nil {
		return false, s.ioError("pack: create", err)
	}
	p.out, p.index, p.indexed = out, nil, false
	for pos := range p.kept {
		p.kept[pos] = 0
	}
	p.w.Rewind()
	if err := p.copyToPackTime(); err != nil {
		return false, p.writeError(err)
	}
	if p.newPackPos == p.packPos {
		p.leaveUnchanged("nothing to free")
		return true, p.writeError(p.out.Err())
	}
	if err := p.copyLater(p.packPos, p.end); err != nil {
		return false, p.writeError(err)
	}
	return false, p.checkNoneLost()
}

// writeError adds the storage's name to an error of the pack writer.
func (p *packer) writeError(err error) error {
	if err != nil && err == p.out.Err() {
		return p.s.ioError("pack: write", err)
	}
	return err
}

// catchUp copies concurrent commits until the backlog is small. The first call saves the new index.
func (p *packer) catchUp() (again bool, err error) {
	s := p.s
	for range maxCatchUpRounds {
		end := p.stableEnd()
		if end-p.end <= smallBacklog {
			break
		}
		if again, err := p.copyBacklog(end); again || err != nil {
			return again, err
		}
	}
	// Sync now, so that little remains to be synced under the commit lock. The index is not saved
	// again then, because it may end before the data.
	if err := p.out.Flush(s.sync); err != nil {
		return false, p.writeError(err)
	}
	p.index.Sort()
	if p.indexed {
		return false, nil
	}
	snap := s.encodeIndex(p.index.From(0), p.out.Pos())
	snap.Sums = func(w io.Writer) error {
		last, err := tidBefore(p.out, snap.End)
		return errors.Join(err, p.out.WriteSums(w, last))
	}
	if err := s.saver.Stage(snap); err != nil {
		return false, s.ioError("pack: save the index", err)
	}
	if p.indexed = true; p.stableEnd()-p.end <= smallBacklog {
		return false, nil
	}
	return p.catchUp() // the backlog has grown with the size of the index
}

// switchOver copies the backlog under the commit lock and switches to the new file.
func (p *packer) switchOver() (again bool, err error) {
	s := p.s
	if err := s.queue.LockDrained(p.ctx); err != nil {
		return false, err
	}
	defer s.queue.Unlock()
	start := time.Now()
	defer func() { p.locked += time.Since(start) }()
	s.mu.RLock()
	end, err := s.end, s.writableLocked()
	s.mu.RUnlock()
	if err != nil {
		return false, err
	}
	if again, err := p.copyBacklog(end); again || err != nil {
		return again, err
	}
	if err := p.out.Flush(s.sync); err != nil {
		return false, p.writeError(err)
	}
	if s.truncations.Load() != p.truncations {
		return false, errTruncated
	}
	if err := p.checkNoneLost(); err != nil {
		return false, err
	}
	if err = p.switchFiles(); err != nil && s.writable() == nil {
		s.trySaveSums() // they were removed
	}
	return false, err
}

// errTruncated is internal to a pack: packer.explain replaces it.
var errTruncated = errors.New("transactions were truncated")

// copyBacklog copies the transactions from p.end up to end.
func (p *packer) copyBacklog(end int64) (again bool, err error) {
	from := p.end
	if from == end {
		return false, nil
	}
	p.grow(end)
	if p.marks != nil {
		known := p.marks.Len()
		if err := p.readLater(from); err != nil {
			return false, err
		}
		if p.marks.Len() != known {
			return true, nil
		}
	}
	if err := p.resolveBackPointers(from); err != nil {
		return false, p.writeError(err)
	}
	return false, p.writeError(p.copyLater(from, end))
}

// switchFiles replaces the old file with the new one. The caller holds the commit lock.
func (p *packer) switchFiles() error {
	s := p.s
	if named, err := s.pathMatches(); !named || err != nil { // do not overwrite an unrelated file
		return errors.Join(err, s.failReplaced())
	}
	s.saver.HoldOpen()
	s.linkOldSums()
	defer func() {
		if !p.out.Installed() {
			_ = s.removeOldSums() // or the next pack does
		}
	}()
	done, err := s.invalidateIndex() // the old index could appear valid for the new file
	if err != nil {
		return s.ioError("pack: remove the index", err)
	}
	defer done()
	kept, err := p.keepOld()
	if err != nil {
		return err
	}
	if err = s.data.FS.SyncDir(s.path); err == nil && s.data.RealPath() != s.path {
		err = s.data.FS.SyncDir(s.data.RealPath())
	}
	next := new(source)
	if err == nil {
		next.File, err = p.out.Install()
	}
	if err != nil {
		if kept {
			_ = p.removeReal(oldSuffix) // only a second link to the data file
			_ = p.remove(unsweptSuffix)
		}
		return s.ioError("pack: switch", publicLockError(err))
	}
	// The new file has the name now, so all further writes must go to it.
	err = s.data.FS.SyncDir(s.data.RealPath())
	if err != nil {
		err = s.ioError("pack: switch", err)
		s.queue.Fail("the rename of the packed file may not be durable", err)
	}
	end := p.out.Pos()
	p.index.Sort()
	next.order.Store(p.src.order.Load())      // may still cover dropped transactions, which is harmless
	last, _ := tidBefore(p.out, end)          // the next Check reports a read error
	through, _ := tidBefore(p.src, p.packPos) // 0 is always safe
	s.checkReads(next)
	s.replace(next, func() {
		s.index, s.end = p.index, end
		s.packed.end, s.packed.last, s.packed.through = end, last, max(s.packed.through, through)
	})
	s.resetQueue(end)
	p.outcome, p.after = "packed", end
	if err == nil {
		s.saver.InstallStaged()
		s.saver.Published(0, s.progressLocked()) // the commit lock excludes changes
	}
	return err
}

// keepOld hard-links the old file to Data.fs.old if it is to be kept, or is needed to sweep the
// blobs.
func (p *packer) keepOld() (kept bool, err error) {
	s := p.s
	if s.packs.dropOld && s.blobs == nil {
		return false, nil
	}
	err = s.data.FS.Link(s.data.RealPath(), s.data.RealPath()+oldSuffix)
	switch {
	case err != nil && s.packs.dropOld:
		return false, nil // without hard links, a crash may leave obsolete blobs
	case err != nil:
		return false, s.ioError("pack: keep the old file as a hard link (set pack-keep-old false to pack without it)", err)
	case s.blobs == nil:
		return true, nil
	}
	if err = s.writeSweepMarker(); err != nil {
		return true, s.ioError("pack: record the blobs to remove", errors.Join(err, p.removeReal(oldSuffix)))
	}
	return true, nil
}

// remove removes the file with the given suffix, if it exists.
func (p *packer) remove(suffix string) error { return vfs.RemoveIfExists(p.s.data.FS, p.s.path+suffix) }

// removeReal is like remove, but appends the suffix to the path with a symbolic link resolved.
func (p *packer) removeReal(suffix string) error {
	return vfs.RemoveIfExists(p.s.data.FS, p.s.data.RealPath()+suffix)
}

// keepNewerPack renames Data.fs.pack if it holds transactions that the data file lacks. The data
// file was then deleted or replaced after the pack, and Data.fs.pack may be their only copy.
func (s *Storage) keepNewerPack() error {
	path := s.data.RealPath() + packSuffix
	info, err := os.Lstat(path)
	if err != nil || !info.Mode().IsRegular() || info.Size() <= datafs.MagicLen {
		return nil
	}
	if last, err := lastTIDOf(path); s.end > datafs.MagicLen && (err != nil || last <= s.f.greatestTID(s.last)) {
		return nil
	}
	kept, err := createNumbered(s.data.RealPath(), "pack")
	if err != nil {
		return err
	}
	if err := errors.Join(kept.Close(), s.data.FS.Rename(path, kept.Name())); err != nil {
		return err
	}
	s.log.Warn("kept the output of an interrupted pack: it is newer than the data file", "backend", s.path, "kept", kept.Name())
	return nil
}

// removePackLeftovers removes the temporary files of an interrupted pack, and Data.fs.old if it is
// only a second link to Data.fs. The caller holds the lock file.
func (s *Storage) removePackLeftovers() error {
	if err := s.keepNewerPack(); err != nil {
		return err
	}
	if err := errors.Join(vfs.RemoveIfExists(s.data.FS, s.data.RealPath()+packSuffix), s.saver.Unstage()); err != nil {
		return err
	}
	data, err := os.Stat(s.path)
	if err != nil {
		return err
	}
	if old, err := os.Lstat(s.data.RealPath() + oldSuffix); err == nil && os.SameFile(data, old) {
		return errors.Join(vfs.RemoveIfExists(s.data.FS, s.data.RealPath()+oldSuffix), s.removeOldSums(), vfs.RemoveIfExists(s.data.FS, s.path+unsweptSuffix))
	}
	return nil
}
