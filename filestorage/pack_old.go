package filestorage

import (
	"context"
	"errors"
	"os"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/indexsaver"
	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// Data.fs.old and BlobDir.old end at the next pack, whatever the options are by then. A pack that writes a
// new file removes them first, to make room. Any other removes them when it ends. The exception is a pack
// that only repeats the one which has left them; see olddata.Repeating.

// removeOld removes the files from before the previous pack.
func (s *Storage) removeOld(ctx context.Context, interrupted func() error) error {
	defer s.packs.oldFiles.Forget()
	if err := s.removeOldFile(); err != nil {
		return s.ioError("pack: remove the old file", err)
	}
	if s.blobs != nil {
		if err := s.blobs.RemoveOld(ctx, s.blobsInLog(ctx), interrupted); err != nil {
			return err
		}
	}
	if err := s.removeOldSums(); err != nil {
		return s.ioError("pack: remove the checksums of the old file", err)
	}
	return nil
}

// removeOldFile removes Data.fs.old, if it exists.
func (s *Storage) removeOldFile() error {
	return vfs.RemoveIfExists(s.data.FS, s.data.RealPath()+oldSuffix)
}

// blobsInLog returns a function that reports whether the log may have the record of a blob. It reads the revisions of an
// object once for consecutive calls.
func (s *Storage) blobsInLog(ctx context.Context) func(blobstore.Name) (bool, error) {
	var oid storage.OID
	var serials map[storage.TID]bool
	return func(name blobstore.Name) (found bool, err error) {
		if serials == nil || oid != name.OID {
			oid = name.OID
			serials, err = s.serialsOf(ctx, oid)
		}
		// A pack frees the sums of the blobs that it drops, so few need the slow search.
		if found = serials[name.TID]; !found && err == nil && s.blobs.HasSums(name) {
			found, err = s.hasRecord(ctx, oid, name.TID)
		}
		if isUnreadable(err) {
			serials = nil
			return true, nil
		}
		return found, err
	}
}

// serialsOf returns the tids of the revisions of oid.
func (s *Storage) serialsOf(ctx context.Context, oid storage.OID) (map[storage.TID]bool, error) {
	sc := s.scratches.get()
	defer s.scratches.Put(sc)
	for {
		pos, v, err := s.locate(ctx, oid, sc)
		if err != nil {
			return nil, err
		}
		serials := make(map[storage.TID]bool)
		for pos != 0 && err == nil {
			var h datafs.RecordHeader
			if h, _, err = v.recordAt(pos, v.end, oid, sc.buf[:datafs.MaxRecordHeaderLen]); err == nil {
				serials[h.TID], pos, err = true, h.Prev, ctx.Err()
			}
		}
		if !v.leave(sc) {
			return serials, err
		}
	}
}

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
func (s *Storage) saveOldSums(ctx context.Context, src *source) {
	old := s.data.RealPath() + oldSuffix
	if s.packs.dropOld || !osfile.Exists(old) {
		return
	}
	dir, temp := vfs.OS(old), old+indexsaver.SumsTempSuffix
	src.StampAs(old)
	err := vfs.WriteFileInTurns(ctx, src.Turns, dir, temp, s.sync, src.WriteSums)
	if err == nil {
		err = dir.Rename(temp, old+indexsaver.SumsSuffix)
	}
	if err == nil && s.sync {
		err = dir.SyncDir(old)
	}
	if err != nil {
		s.log.Warn("failed to save the block checksums",
			"backend", s.path, "path", old, "err", errors.Join(err, vfs.RemoveIfExists(dir, temp)))
	}
}

// saveOldBlobSums gives the old file the sums of its blobs, unless it has them. It precedes the sweep, which frees some.
func (s *Storage) saveOldBlobSums() {
	old := s.data.RealPath() + oldSuffix
	if s.packs.dropOld || s.blobs == nil || !osfile.Exists(old) || osfile.Exists(old+blobdir.SumsSuffix) {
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
