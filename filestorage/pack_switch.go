package filestorage

import (
	"errors"
	"os"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
)

// Suffixes of a pack's files, as in Python.
const (
	packSuffix = logfile.ReplacementSuffix
	oldSuffix  = ".old"
)

// packSwitch is steps 5 and 6 of a pack. It replaces the old file with a complete and durable new one.
type packSwitch struct {
	s       *Storage
	old     *source
	packPos int64 // in old
	out     *logfile.Replacement
	index   *oidindex.Index // of out
}

// run makes the switch. The caller holds the commit lock. An error can follow the commit point, which
// sw.out.Installed then shows.
func (sw *packSwitch) run() error {
	s := sw.s
	if named, err := s.pathMatches(); !named || err != nil { // do not overwrite an unrelated file
		return errors.Join(err, s.failReplaced())
	}
	s.saver.HoldOpen()
	s.linkOldSums()
	defer func() {
		if !sw.out.Installed() {
			_ = s.removeOldSums() // or the next pack does
		}
	}()
	done, err := s.invalidateIndex() // the old index could appear valid for the new file
	if err != nil {
		return s.ioError("pack: remove the index", err)
	}
	defer done()
	kept, err := sw.keepOld()
	if err != nil {
		return err
	}
	if err = s.data.FS.SyncDir(s.path); err == nil && s.data.RealPath() != s.path {
		err = s.data.FS.SyncDir(s.data.RealPath())
	}
	next := new(source)
	if err == nil {
		next.File, err = sw.out.Install()
	}
	if err != nil {
		if kept {
			_ = s.removeOldFile() // only a second link to the data file
			_ = vfs.RemoveIfExists(s.data.FS, s.path+unsweptSuffix)
		}
		return s.ioError("pack: switch", publicLockError(err))
	}
	// The new file has the name now, so all further writes must go to it.
	err = s.data.FS.SyncDir(s.data.RealPath())
	if err != nil {
		err = s.ioError("pack: switch", err)
		s.queue.Fail("the rename of the packed file may not be durable", err)
	}
	end := sw.out.Pos()
	sw.index.Sort()
	next.order.Store(sw.old.order.Load())       // may still cover dropped transactions, which is harmless
	last, _ := tidBefore(sw.out, end)           // the next Check reports a read error
	through, _ := tidBefore(sw.old, sw.packPos) // 0 is always safe
	s.checkReads(next)
	s.replace(next, func() {
		s.index, s.end = sw.index, end
		s.packed.end, s.packed.last, s.packed.through = end, last, max(s.packed.through, through)
	})
	s.resetQueue(end)
	if err == nil {
		s.saver.InstallStaged()
		s.saver.Published(0, s.progressLocked()) // the commit lock excludes changes
	}
	return err
}

// keepOld hard-links the old file to Data.fs.old if it is to be kept, or is needed to sweep the
// blobs.
func (sw *packSwitch) keepOld() (kept bool, err error) {
	s := sw.s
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
		return true, s.ioError("pack: record the blobs to remove", errors.Join(err, s.removeOldFile()))
	}
	return true, nil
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
		return errors.Join(s.removeOldFile(), s.removeOldSums(), vfs.RemoveIfExists(s.data.FS, s.path+unsweptSuffix))
	}
	return nil
}
