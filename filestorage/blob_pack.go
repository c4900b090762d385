package filestorage

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/blobdir"
	"github.com/zeoraid/raidstorage/internal/osfile"
)

// removeBlobs is the last step of a pack: it removes the blobs of revisions that the
// file had before and has no more. If the old file is kept, they are moved to
// BlobDir.old, where the others get a second name, as in Python, so that the old file
// and that directory are what the database was.
//
// If it is interrupted the next Open goes on, see blob_sweep.go. Of the blobs that belong to
// neither file it removes only those of rolled-back transactions, see blob_rolled_back.go; it does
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

// list returns all blobs, in order of oid and tid.
func (d *blobDir) list(ctx context.Context) ([]blobName, error) {
	var names []blobName
	for name, err := range d.all() {
		if err == nil {
			err = ctx.Err()
		}
		if err != nil {
			return nil, err
		}
		names = append(names, name)
	}
	slices.SortFunc(names, compareNames)
	return names, nil
}

func compareNames(a, b blobName) int {
	return cmp.Or(cmp.Compare(a.oid, b.oid), cmp.Compare(a.tid, b.tid))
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

// backUpBlobs makes blobs that are about to be removed a part of the blob directory at
// path as well, which it makes.
func (d *blobDir) backUpBlobs(ctx context.Context, path string, names []blobName) error {
	if err := d.makeDir(path, d.mode()); err != nil { // by d, for its owner
		return err
	}
	kept, err := openBlobDir(path, false, d.sync)
	if err != nil {
		return err
	}
	for _, name := range names {
		if err := ctx.Err(); err != nil {
			return err
		}
		from := osfile.RealPath(d.file(name.oid, name.tid))
		if _, err := os.Lstat(from); isMissing(err) {
			continue // it was missing before
		}
		if err := kept.linkDurably(from, name); err != nil {
			return err
		}
	}
	return nil
}

// dropBlobs removes blobs whose transactions are not in the file any more. What cannot be
// removed is in nobody's way.
func (s *Storage) dropBlobs(names []blobName) {
	for _, name := range names {
		if err := s.blobs.discard(name, false, false); err != nil {
			s.log.Warn("failed to remove the blob of a truncated transaction", "backend", s.path, "oid", name.oid, "tid", name.tid, "err", err)
		}
	}
}
