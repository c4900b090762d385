package filestorage

import (
	"errors"
	"os"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/portablefs"
)

// Suffixes of a pack's files. The first two are the same as in Python.
const (
	packSuffix = ".pack"
	oldSuffix  = ".old"
	// packIndexTemp is the suffix of the packed file's index before the switch.
	packIndexTemp = ".pack.index"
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
	if p.oldIndex != nil {
		_ = p.oldIndex.Close() // not used
		p.oldIndex = nil
	}
	if p.out == nil || p.out.stopped {
		return
	}
	p.out.stop()
	if p.out.adopted {
		return
	}
	// Errors are harmless, because the next open removes these files.
	_ = p.out.f.Close()
	_ = p.removeReal(packSuffix)
	_ = p.remove(packIndexTemp)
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
	f, err := s.dir.Create(s.realPath + packSuffix)
	if err != nil {
		return false, s.ioError("pack: create", err)
	}
	p.out, p.index, p.indexed = newPackWriter(f, s.sync), nil, 0
	for pos := range p.kept {
		p.kept[pos] = 0
	}
	p.rewind()
	if err := p.copyToPackTime(); err != nil {
		return false, p.writeError(err)
	}
	if p.newPackPos == p.packPos {
		p.leaveUnchanged("nothing to free")
		return true, p.writeError(p.out.failed())
	}
	return false, p.writeError(p.copyLater(p.packPos, p.end))
}

// writeError adds the storage's name to an error of the pack writer.
func (p *packer) writeError(err error) error {
	if err != nil && err == p.out.failed() {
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
	if err := p.out.flush(s.sync); err != nil {
		return false, p.writeError(err)
	}
	p.index.Sort()
	if p.indexed != 0 {
		return false, nil
	}
	if err := s.writeIndexFile(packIndexTemp, p.index.From(0), p.out.pos()); err != nil {
		return false, s.ioError("pack: save the index", err)
	}
	if p.indexed = p.out.pos(); p.stableEnd()-p.end <= smallBacklog {
		return false, nil
	}
	return p.catchUp() // the backlog has grown with the size of the index
}

// switchOver copies the backlog under the commit lock and switches to the new file.
func (p *packer) switchOver() (again bool, err error) {
	s := p.s
	if err := s.lockDrained(p.ctx); err != nil {
		return false, err
	}
	defer func() { <-s.commit }()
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
	if err := p.out.flush(s.sync); err != nil {
		return false, p.writeError(err)
	}
	if s.truncations.Load() != p.truncations {
		return false, errTruncated
	}
	return false, p.switchFiles()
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
	defer s.lockRenames()()                                  // see X3 in index.go
	if named, err := s.pathMatches(); !named || err != nil { // do not overwrite an unrelated file
		return errors.Join(err, s.failReplaced())
	}
	// The old index could appear valid for the new file. While it is open, its removal does not wait
	// for its space to be freed.
	if info, err := os.Lstat(s.path + indexSuffix); err == nil && info.Mode().IsRegular() {
		p.oldIndex, _ = portablefs.Open(s.path + indexSuffix) // optional
	}
	if err := p.remove(indexSuffix); err != nil {
		return s.ioError("pack: remove the index", err)
	}
	s.mu.Lock()
	s.savedEnd, s.attemptedEnd = 0, 0
	s.mu.Unlock()
	kept, err := p.keepOld()
	if err != nil {
		return err
	}
	if err = s.dir.SyncDir(s.path); err == nil && s.realPath != s.path {
		err = s.dir.SyncDir(s.realPath)
	}
	if f, ok := p.out.f.(diskFile); ok && err == nil {
		err = lockData(f.File)
	}
	if err == nil {
		err = s.dir.Rename(s.realPath+packSuffix, s.realPath)
	}
	if err != nil {
		if kept {
			_ = p.removeReal(oldSuffix) // only a second link to the data file
			_ = p.remove(unsweptSuffix)
		}
		return s.ioError("pack: switch", err)
	}
	// The new file has the name now, so all further writes must go to it.
	p.out.adopted = true
	err = s.dir.SyncDir(s.realPath)
	if err != nil {
		err = s.ioError("pack: switch", err)
		s.fail("the rename of the packed file may not be durable", err)
	}
	end := p.out.pos()
	p.index.Sort()
	next := newSource(p.out.f)
	next.order.Store(p.src.order.Load())      // may still cover dropped transactions, which is harmless
	last, _ := tidBefore(p.out.f, end)        // the next Check reports a read error
	through, _ := tidBefore(p.src, p.packPos) // 0 is always safe
	s.replace(next, func() {
		s.index, s.end, s.tail, s.checksums = p.index, end, end, checksumState{durableEnd: end}
		s.packed.end, s.packed.last, s.packed.through = end, last, max(s.packed.through, through)
	})
	s.reserved.end = 0 // an offset in the old file
	p.outcome, p.after = "packed", end
	if err == nil {
		p.installIndex()
	}
	return err
}

// keepOld hard-links the old file to Data.fs.old if it is to be kept, or is needed to sweep the
// blobs.
func (p *packer) keepOld() (kept bool, err error) {
	s := p.s
	if s.dropOld && s.blobs == nil {
		return false, nil
	}
	err = s.dir.Link(s.realPath, s.realPath+oldSuffix)
	switch {
	case err != nil && s.dropOld:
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

// installIndex renames the new file's index into place.
func (p *packer) installIndex() {
	s := p.s
	if err := s.dir.Rename(s.path+packIndexTemp, s.path+indexSuffix); err != nil {
		s.log.Warn("failed to save the index", "backend", s.path, "err", err)
		return
	}
	s.mu.Lock()
	s.savedEnd = p.indexed
	s.mu.Unlock()
}

// remove removes the file with the given suffix, if it exists.
func (p *packer) remove(suffix string) error { return removeIfExists(p.s.dir, p.s.path+suffix) }

// removeReal is like remove, but appends the suffix to the path with a symbolic link resolved.
func (p *packer) removeReal(suffix string) error { return removeIfExists(p.s.dir, p.s.realPath+suffix) }

// keepNewerPack renames Data.fs.pack if it holds transactions that the data file lacks. The data
// file was then deleted or replaced after the pack, and Data.fs.pack may be their only copy.
func (s *Storage) keepNewerPack() error {
	path := s.realPath + packSuffix
	info, err := os.Lstat(path)
	if err != nil || !info.Mode().IsRegular() || info.Size() <= magicLen {
		return nil
	}
	if last, err := lastTIDOf(path); s.end > magicLen && (err != nil || last <= s.f.greatestTID(s.last)) {
		return nil
	}
	kept, err := createNumbered(s.realPath, "pack")
	if err != nil {
		return err
	}
	if err := errors.Join(kept.Close(), s.dir.Rename(path, kept.Name())); err != nil {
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
	for _, path := range []string{s.realPath + packSuffix, s.path + packIndexTemp} {
		if err := removeIfExists(s.dir, path); err != nil {
			return err
		}
	}
	data, err := os.Stat(s.path)
	if err != nil {
		return err
	}
	if old, err := os.Lstat(s.realPath + oldSuffix); err == nil && os.SameFile(data, old) {
		return errors.Join(removeIfExists(s.dir, s.realPath+oldSuffix), removeIfExists(s.dir, s.path+unsweptSuffix))
	}
	return nil
}
