package blobstore

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// RemoveAborted removes the blobs that a transaction has installed. It must be certain that the transaction
// does not commit, even after a crash. A failure is only logged, because orphaned files are harmless. The
// caller holds the commit lock. s may be nil if there are no names.
func (s *Store) RemoveAborted(ctx context.Context, names []Name) {
	for _, name := range names {
		s.dir.table.free(name)
		if err := ignoreMissing(os.Remove(s.dir.file(name.OID, name.TID))); err != nil {
			s.opts.Log.Warn("failed to remove the blob of an aborted transaction",
				"backend", s.opts.DataFile, "oid", name.OID, "tid", name.TID, "err", err)
		}
		deadline.Report(ctx)
	}
}

// ListOrphans prepares RemoveOrphan for the objects near oid. That takes a few lookups for all objects if it
// precedes their first Stage, and otherwise one for 256. The caller holds the commit lock.
func (s *Store) ListOrphans(oid storage.OID) { s.orphans.mayHave(oid) }

// HasNoOrphan reports whether RemoveOrphan is known to find nothing for oid. It does no I/O. The caller holds
// the commit lock.
func (s *Store) HasNoOrphan(oid storage.OID) bool { return s.orphans != nil && s.orphans.excludes(oid) }

// RemoveOrphan removes a file left by an uncommitted transaction with the same tid, so that the
// file does not become part of the voting one. If the record may be of the blob class, the file
// stays: the other replicas have lost the blob, and this may be the last copy. The caller holds
// the commit lock.
func (s *Store) RemoveOrphan(name Name, mayBeBlob func() (bool, error)) error {
	if !s.orphans.mayHave(name.OID) {
		return nil
	}
	path := s.dir.file(name.OID, name.TID)
	if _, err := os.Lstat(path); err != nil {
		return nil // usually it is missing; an unreadable directory must not stop the commits that have no blobs
	}
	if lost, err := mayBeBlob(); lost || err != nil {
		return err
	}
	s.dir.table.free(name)
	err := os.Remove(path)
	if err == nil {
		err = s.dir.syncDir(filepath.Dir(path))
	}
	if err != nil {
		return s.opts.IOError("vote: remove orphaned blob", err)
	}
	return nil
}

// RemoveTruncated removes the blobs of durably truncated transactions, which Save has kept. A failure is only
// logged, because orphaned files are harmless. The caller holds the commit lock.
func (s *Store) RemoveTruncated(ctx context.Context, names []Name) {
	if err := s.dir.detachLinks(context.WithoutCancel(ctx), s.dir, names); err != nil {
		s.opts.Log.Warn("keeping the blobs of truncated transactions: other blobs may link to them", "backend", s.opts.DataFile, "err", err)
		return
	}
	for _, name := range names {
		if err := s.discard(name, false, false); err != nil {
			s.opts.Log.Warn("failed to remove the blob of a truncated transaction",
				"backend", s.opts.DataFile, "oid", name.OID, "tid", name.TID, "err", err)
		}
		deadline.Report(ctx)
	}
	s.dir.table.report(s.dir.table.sync()) // a resync may store other contents under these names
}

// discard is directory.discard that excludes repairs, and frees the sums of a removed blob.
func (s *Store) discard(name Name, needed, keep bool) error {
	s.replacing.Lock()
	defer s.replacing.Unlock()
	err := s.dir.discard(name, needed, keep)
	if err == nil && !needed {
		s.dir.table.free(name)
	}
	return err
}

// Sweep is the removal of blobs at the end of a pack. Only one may be in use at a time.
type Sweep struct {
	s      *Store
	keep   bool
	linked int
}

// BeginSweep prepares the removal of the doomed blobs. If keep is set, they move to a new BlobDir.old where possible.
func (s *Store) BeginSweep(ctx context.Context, doomed []Name, keep bool) (_ *Sweep, err error) {
	if err := s.dir.detachLinks(ctx, s.dir, doomed); err != nil {
		return nil, s.opts.IOError("pack: replace links to removed blobs", err)
	}
	if keep {
		if keep, err = s.dir.makeOld(); err != nil {
			return nil, s.opts.IOError("pack: keep the old blobs", err)
		}
		if !keep {
			s.opts.Log.Warn("not keeping blobs removed by pack: the blob directory is a separate volume",
				"backend", s.opts.DataFile, "directory", s.dir.path)
		}
	}
	return &Sweep{s: s, keep: keep}, nil
}

// Keeps reports whether the sweep fills BlobDir.old.
func (w *Sweep) Keeps() bool { return w.keep }

// Remove removes one of the doomed blobs, unless it is needed again, because a resync has restored its
// transaction. The caller holds the commit lock. Under it, the caller has found the storage writable, and has
// determined needed from the log and the queued transactions.
func (w *Sweep) Remove(name Name, needed bool) error {
	if err := w.s.discard(name, needed, w.keep); err != nil {
		return w.s.opts.IOError("pack: remove blob", err)
	}
	return nil
}

// linksPerSync bounds the new directories that wait to be written. Each takes a disk request, and a
// commit's fsync may be queued behind all of them.
const linksPerSync = 256

// LinkOld hard-links a remaining blob into BlobDir.old, if the sweep keeps blobs.
func (w *Sweep) LinkOld(name Name) error {
	d := w.s.dir
	if err := d.discard(name, true, w.keep); err != nil {
		return w.s.opts.IOError("pack: keep a blob", err)
	}
	if w.linked++; d.sync && w.linked%linksPerSync == 0 {
		d.bulk.writeBack(d.path)
	}
	return nil
}

// old returns the directory that keeps the blobs that a pack removes.
func (d *directory) old() *directory {
	return &directory{path: d.path + ".old", layout: d.layout, sync: d.sync, mkdirLock: make(chan struct{}, 1), syncFile: d.syncFile}
}

// makeOld creates the directory for the blobs that a pack removes, in place of that of the previous pack.
// It returns false if the blob directory is a separate volume: the blobs would have to be copied, which could
// fill another, possibly small, disk.
func (d *directory) makeOld() (bool, error) {
	old := d.old()
	err := osfile.IgnoreKeptOpen(os.RemoveAll(old.path)) // a client may still be reading one of its blobs
	if err == nil {
		err = os.Mkdir(old.path, d.mode())
	}
	if err == nil || errors.Is(err, fs.ErrExist) {
		err = d.chown(old.path)
	}
	if osfile.IsDenied(err) {
		return false, nil
	}
	if err == nil {
		err = old.writeMarker(blobdir.Marker, old.layout)
	}
	if err != nil {
		return false, err
	}
	probe := filepath.Join(old.path, blobTempPrefix+blobTempSuffix)
	if err := os.Link(filepath.Join(d.path, blobIDFile), probe); !errors.Is(err, syscall.EXDEV) {
		return true, ignoreMissing(os.Remove(probe))
	}
	return false, osfile.IgnoreKeptOpen(os.RemoveAll(old.path))
}

// discard removes a blob unless it is needed. If keep is set, it moves the blob to the old
// directory instead, or links it there if it is needed. Blobs on another file system are not kept;
// see makeOld.
func (d *directory) discard(name Name, needed, keep bool) error {
	from := d.file(name.OID, name.TID)
	if keep {
		old := d.old()
		old.sync = false // a crash may lose these discarded blobs
		to := old.file(name.OID, name.TID)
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
	d.removeEmpty(name.OID)
	return nil
}

// RemoveOld removes BlobDir.old, after the log that it belongs to. It first rescues the last copies of the blobs
// for which inLog is true. It fails only if that does, or interrupted, which it calls regularly.
func (s *Store) RemoveOld(ctx context.Context, inLog func(Name) (bool, error), interrupted func() error) error {
	if s.HasOtherWriter() { // they may be from its pack
		return nil
	}
	if err := s.rescueOld(ctx, inLog, interrupted); err != nil {
		return err
	}
	old, loop := s.dir.old().path, s.NewLoop()
	if err := removeTree(ctx, old, func() error { loop.Step(ctx); return interrupted() }); osfile.IgnoreKeptOpen(err) != nil {
		if err := interrupted(); err != nil {
			return err
		}
		// Another user may own some of them, which must not prevent packs.
		s.opts.Log.Warn("failed to remove the blobs of the previous pack", "backend", s.opts.DataFile, "directory", old, "err", err)
	}
	return nil
}

// removeTree is os.RemoveAll for a tree that is too large to be removed without interruption.
func removeTree(ctx context.Context, path string, interrupted func() error) error {
	if err := interrupted(); err != nil {
		return err
	}
	deadline.Report(ctx)
	if info, err := os.Lstat(path); err == nil && info.IsDir() {
		entries, _ := os.ReadDir(path) // RemoveAll reports the error
		for _, e := range entries {
			if e.IsDir() && removeTree(ctx, filepath.Join(path, e.Name()), interrupted) != nil && interrupted() != nil {
				return interrupted()
			}
		}
	}
	return os.RemoveAll(path)
}
