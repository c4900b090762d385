package filestorage

import (
	"errors"
	"os"

	"github.com/zeoraid/raidstorage/filestorage/internal/indexsaver"
	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/format/blobdir"
)

// Data.fs.old has its own sums, because a restore can copy it and its blobs (rule V16). A pack succeeds without them, since
// it may be what frees the disk. Those that another program's pack leaves are recognized like any of an earlier file.

// linkOldSums gives the old file the sums that were saved last, in case the pack is interrupted. It writes no data,
// because the caller holds the commit lock.
func (s *Storage) linkOldSums() {
	if !s.packs.dropOld {
		_ = os.Link(s.path+indexsaver.SumsSuffix, s.data.RealPath()+oldSuffix+indexsaver.SumsSuffix) // saveOldSums follows
	}
}

// saveOldSums gives the old file, which src reads, the sums of all its blocks.
func (s *Storage) saveOldSums(src *source) {
	old := s.data.RealPath() + oldSuffix
	if s.packs.dropOld || !exists(old) {
		return
	}
	dir, temp := vfs.OS(old), old+indexsaver.SumsTempSuffix
	src.StampAs(old)
	err := vfs.WriteFile(dir, temp, s.sync, src.WriteSums)
	if err == nil {
		err = dir.Rename(temp, old+indexsaver.SumsSuffix)
	}
	if err == nil && s.sync {
		err = dir.SyncDir(old)
	}
	if err != nil {
		s.log.Warn("failed to save the block checksums", "backend", s.path, "path", old, "err", errors.Join(err, vfs.RemoveIfExists(dir, temp)))
	}
}

// saveOldBlobSums gives the old file the sums of its blobs, unless it has them. It precedes the sweep, which frees some.
func (s *Storage) saveOldBlobSums() {
	old := s.data.RealPath() + oldSuffix
	if s.packs.dropOld || s.blobs == nil || !exists(old) || exists(old+blobdir.SumsSuffix) {
		return
	}
	if err := s.blobs.SaveOldSums(old); err != nil {
		s.log.Warn("failed to save the checksums of the blobs", "backend", s.path, "path", old, "err", err)
	}
}

// removeOldSums follows the removal of the old files, so that no crash leaves those without sums.
func (s *Storage) removeOldSums() (err error) {
	old := s.data.RealPath() + oldSuffix
	for _, suffix := range []string{indexsaver.SumsSuffix, indexsaver.SumsTempSuffix, blobdir.SumsSuffix, blobdir.SumsSuffix + ".tmp"} {
		err = errors.Join(err, vfs.RemoveIfExists(vfs.OS(old), old+suffix))
	}
	return err
}
