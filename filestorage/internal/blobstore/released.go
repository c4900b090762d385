package blobstore

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// Version 0.7 keeps the table in the blob directory. That file is imported, and removed once the import is durable. It
// is never written, because it may be a hard link. A crash at any step leaves it in place, and the import is repeated.
//
// It reappears after a downgrade, or with a copy of older blobs. Where both tables have different sums for a blob, the
// file decides.

// maxArbitrated bounds the bytes that an import reads to decide between two entries. A blob counts as at least a
// chunk. The remaining entries are dropped, and adopted again.
const maxArbitrated = 1 << 30

// HasLegacySums reports whether the blob directory at path, which may be empty, has a table of version 0.7.
func HasLegacySums(path string) bool {
	return path != "" && osfile.Exists(filepath.Join(path, blobdir.ReleasedSums))
}

// removeReleased durably removes that table.
func (d *directory) removeReleased() error {
	if err := os.Remove(filepath.Join(d.path, blobdir.ReleasedSums)); err != nil {
		return ignoreMissing(err)
	}
	return d.syncDir(d.path)
}

func (s *Store) importReleased(ctx context.Context) error {
	f, info, err := openRegular(filepath.Join(s.dir.path, blobdir.ReleasedSums), os.O_RDONLY)
	if err != nil { // adoption replaces an unreadable one
		return s.dir.removeReleased()
	}
	t := s.dir.table
	if t.f.Load() == nil && !t.unusable.Load() {
		t.mu.Lock()
		err = t.copyLocked(f, info.Size())
		t.mu.Unlock()
	} else {
		err = s.merge(ctx, f, info.Size())
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	s.opts.Log.Info("moved the checksums of the blobs beside the data file", "backend", s.opts.DataFile, "path", t.path())
	return s.dir.removeReleased()
}

// merge durably adds the entries of the table in f.
func (s *Store) merge(ctx context.Context, f *os.File, size int64) (err error) {
	own, released := s.dir.table, &table{warn: func(error) {}}
	released.useLocked(f, size)
	budget := int64(maxArbitrated)
	interrupted := func() error { storage.StillOpening(ctx); return errors.Join(err, ctx.Err()) }
	swept := released.sweep(interrupted, func(first *slot) {
		if err != nil || first.part() != 0 || !first.isIntact() {
			return
		}
		name := first.name()
		switch ours, theirs := own.get(name), released.get(name); {
		case theirs == nil, theirs.equal(ours):
		case ours == nil, name == name.lost():
			err = own.put(name, theirs)
		case budget < max(ours.size, theirs.size):
			err = own.put(name, nil)
		default:
			budget -= max(ours.size, theirs.size, chunkSize)
			err = own.put(name, s.satisfied(ctx, name, ours, theirs))
		}
	})
	return errors.Join(swept, err, own.sync())
}

// satisfied returns the candidate that describes the blob's file, or nil.
func (s *Store) satisfied(ctx context.Context, name Name, candidates ...*sums) *sums {
	f, err := s.dir.open(name)
	if err != nil {
		return nil
	}
	defer f.Close() // only read
	have, _ := s.sumFile(ctx, f)
	for _, sum := range candidates {
		if sum.equal(have) {
			return sum
		}
	}
	return nil
}

// sumsBeside returns the sums of a blob in a read-only store, or nil. It takes both tables as they are.
func (s *Store) sumsBeside(name Name) *sums {
	ours, released := lookUp(s.opts.DataFile+blobdir.SumsSuffix, name), lookUp(filepath.Join(s.dir.path, blobdir.ReleasedSums), name)
	sum := cmp.Or(ours, released)
	if released != nil && !released.equal(sum) { // one of them is outdated
		return nil
	}
	return sum
}

// IsListed reports whether the table beside a data file has the sums of a blob.
func IsListed(dataFile string, name Name) bool {
	return lookUp(dataFile+blobdir.SumsSuffix, name) != nil
}

// lookUp returns the sums of a blob in the table at path, or nil. It keeps nothing open, because a running server may
// extend or replace the table.
func lookUp(path string, name Name) *sums {
	f, info, err := openRegular(path, os.O_RDONLY)
	if err != nil {
		return nil
	}
	defer f.Close() // only read
	t := &table{warn: func(error) {}}
	t.useLocked(f, info.Size())
	return t.get(name)
}
