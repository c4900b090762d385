package filestorage

import (
	"errors"
	"os"
	"time"
)

// Suffixes of the files that a pack makes, as Python names them.
const (
	packSuffix = ".pack"
	oldSuffix  = ".old"
	// packIndexTemp is the index of the packed file before that is in place.
	packIndexTemp = ".pack.index"
)

// maxCatchUpRounds and smallBacklog say when what is committed meanwhile is copied with the
// commit lock held: if it is little, or if commits come faster than they are copied.
const (
	maxCatchUpRounds = 16
	smallBacklog     = 1 << 20
)

// rewrite writes the new file and switches to it. It returns true if a transaction
// that was committed meanwhile refers to what was not copied: then the pack must
// begin again, with that marked.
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

// discard ends the writing of the new file, and removes it unless it has become the
// storage's.
func (p *packer) discard() {
	if p.out == nil || p.out.stopped {
		return
	}
	p.out.stop()
	if p.out.adopted {
		return
	}
	// It is of no use: whatever goes wrong now, the next open removes it.
	_ = p.out.f.Close()
	_ = p.removeReal(packSuffix)
	_ = p.remove(packIndexTemp)
}

// copyAll writes the new file as far as the log is known, and tells whether there is
// nothing to free.
func (p *packer) copyAll() (nothing bool, err error) {
	s := p.s
	// Python frees the space first, too.
	if err := p.removeReal(oldSuffix); err != nil {
		return false, s.ioError("pack: remove the old file", err)
	}
	f, err := s.dir.Create(s.realPath + packSuffix)
	if err != nil {
		return false, s.ioError("pack: create", err)
	}
	p.out, p.index = newPackWriter(f, s.sync), nil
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

// writeError says which storage the error of a write is about.
func (p *packer) writeError(err error) error {
	if err != nil && err == p.out.failed() {
		return p.s.ioError("pack: write", err)
	}
	return err
}

// catchUp copies what was committed since, but for little.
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
	// So that syncing takes the less while committers wait, and the index file less
	// still: it may end earlier than the data.
	if err := p.out.flush(s.sync); err != nil {
		return false, p.writeError(err)
	}
	p.index.Sort()
	if err := s.writeIndexFile(packIndexTemp, p.index.From(0), p.out.pos()); err != nil {
		return false, s.ioError("pack: save the index", err)
	}
	p.indexed = p.out.pos()
	return false, nil
}

// switchOver copies the rest with the commit lock held, and switches.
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

// errTruncated never leaves Pack: see packer.because.
var errTruncated = errors.New("transactions were truncated")

// copyBacklog copies the transactions from p.end on to end.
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

// switchFiles puts the new file in the place of the old one. The caller holds the
// commit lock.
func (p *packer) switchFiles() error {
	s := p.s
	defer s.lockRenames()()                                  // see X3 in index.go
	if named, err := s.pathMatches(); !named || err != nil { // the new file would go over another one
		return errors.Join(err, s.failReplaced())
	}
	// An index of the old file could look right beside the new one.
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
			_ = p.removeReal(oldSuffix) // another name of the file that stays
			_ = p.remove(unsweptSuffix)
		}
		return s.ioError("pack: switch", err)
	}
	// The new file has the name now, so it must be the one that is written to.
	p.out.adopted = true
	err = s.dir.SyncDir(s.realPath)
	if err != nil {
		err = s.ioError("pack: switch", err)
		s.fail("the rename of the packed file may not be durable", err)
	}
	end := p.out.pos()
	p.index.Sort()
	next := newSource(p.out.f)
	next.order.Store(p.src.order.Load()) // what was packed away does no harm there
	last, _ := tidBefore(p.out.f, end)   // what cannot be read is told by the next Check
	s.replace(next, func() {
		s.index, s.end, s.tail, s.checksums = p.index, end, end, checksumState{durableEnd: end}
		s.packed.end, s.packed.last = end, last
	})
	s.packs.Add(1)
	p.outcome, p.after = "packed", end
	if err == nil {
		p.installIndex()
	}
	return err
}

// keepOld gives the old file another name, if it is to be kept, or needed to tell which
// blobs to remove.
func (p *packer) keepOld() (kept bool, err error) {
	s := p.s
	if s.dropOld && s.blobs == nil {
		return false, nil
	}
	err = s.dir.Link(s.realPath, s.realPath+oldSuffix)
	switch {
	case err != nil && s.dropOld:
		return false, nil // a crash may leave blobs behind where the file system has no links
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

// installIndex gives the index of the new file its name.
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

// remove removes the file with a suffix, if it is there.
func (p *packer) remove(suffix string) error { return removeIfExists(p.s.dir, p.s.path+suffix) }

// removeReal is remove for what lies beside the data file itself, if the path is a link.
func (p *packer) removeReal(suffix string) error { return removeIfExists(p.s.dir, p.s.realPath+suffix) }

// keepNewerPack renames Data.fs.pack if it holds transactions that the data file lacks. It is then
// no leftover of this file, which was deleted or replaced since, and may be their only copy.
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

// removePackLeftovers removes what a pack left that a crash ended: files that nobody needs, and
// a second name of Data.fs itself. It is called by Open, with the lock file locked.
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
