package blobstore

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/storage"
)

// Save durably links the named blobs into a new blob directory for the saved log at path, and copies their sums.
func (s *Store) Save(ctx context.Context, path string, names []Name) error {
	d := s.dir
	if err := d.makeSavedDir(path); err != nil {
		return err
	}
	if err := savedlog.ProtectBlobs(path); err != nil {
		return err
	}
	kept, err := openDirectory(path+savedlog.BlobsSuffix, false, d.sync)
	if err != nil {
		return err
	}
	kept.table = openTable(path, d.sync, d.table.warn)
	defer kept.table.close()
	for _, name := range names {
		if err := ctx.Err(); err != nil {
			return err
		}
		from := osfile.RealPath(d.file(name.OID, name.TID))
		if _, err := os.Lstat(from); isMissing(err) {
			continue // already missing
		}
		if err := kept.linkDurably(from, name); err != nil {
			return err
		}
		kept.table.record(name, d.table.recorded(name))
		deadline.Report(ctx)
	}
	return nil
}

// DiscardSaved removes what Save has made for a saved log that could not be completed. The store still has
// those blobs.
func DiscardSaved(path string) error {
	blobs := path + savedlog.BlobsSuffix
	return errors.Join(os.RemoveAll(osfile.RealPath(blobs)), os.RemoveAll(blobs), os.RemoveAll(path+blobdir.SumsSuffix))
}

// makeSavedDir durably creates the blob directory of the saved log at path. If that is on another file system,
// the directory stays within d, behind a symbolic link, because copies of the blobs could fill the other disk.
func (d *directory) makeSavedDir(path string) error {
	prefix := savedlog.HiddenBlobs(d.path)
	hidden, saved := prefix+filepath.Ext(path), path+savedlog.BlobsSuffix
	if osfile.Exists(hidden) { // its saved log was deleted
		hidden = prefix + savedlog.NextSuffix(prefix)
	}
	if !d.isPresent() || d.makeDir(hidden, d.mode()) != nil { // through d, to get its owner
		return d.makeDir(saved, d.mode())
	}
	err := os.Rename(hidden, saved)
	if errors.Is(err, syscall.EXDEV) {
		err = os.Symlink(mounts.Resolve(hidden), saved)
	}
	if err != nil { // for example, a file system without symbolic links
		return errors.Join(os.Remove(hidden), d.makeDir(saved, d.mode()))
	}
	return errors.Join(d.syncDir(d.path), d.syncDir(filepath.Dir(saved)))
}

// FindSaved looks for the directories of SavedDirs. A resync follows an open or a truncation. s may be nil.
func (s *Store) FindSaved() {
	if s != nil && !s.opts.ReadOnly {
		s.saved.Store(new(savedlog.BlobsOf(s.opts.DataFile, s.dir.path)))
	}
}

// SavedDirs returns the directories in which truncations and packs may have left blobs of the transaction
// from or a later one. It does no I/O. s may be nil.
func (s *Store) SavedDirs(from storage.TID) []string {
	if s == nil {
		return nil
	}
	if saved := s.saved.Load(); saved != nil {
		return saved.From(from)
	}
	return nil
}
