package blobstore

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// Locator returns the path of a revision's blob file, or "" if the blob is to be ignored. Its methods call the
// disk directly, and do not see bulk blobs that wait for their names.
type Locator func(storage.OID, storage.TID) string

// Locator returns the store's locator.
func (s *Store) Locator() Locator { return s.dir.file }

// Stat returns the error of looking up a revision's blob file.
func (file Locator) Stat(oid storage.OID, tid storage.TID) (err error) {
	if path := file(oid, tid); path != "" {
		_, err = os.Stat(path)
	}
	return err
}

// Needs reports whether a record must have a blob file. An encoded record hides its class, but only an
// object that is a blob has its own directory.
func (file Locator) Needs(oid storage.OID, tid storage.TID, data []byte) bool {
	if !pickleref.MayBeEncodedBlob(data) {
		return pickleref.IsBlob(data)
	}
	dir := filepath.Dir(file(oid, tid))
	_, err := os.Stat(dir)
	return err == nil && dir != filepath.Dir(file(oid+1, tid)) // a caller's layout may be flat
}

// Listing is the contents of a blob directory, for a check that does not open the storage.
type Listing struct {
	Path  Locator
	Names []Name   // sorted by Compare
	Temps []string // paths of temporary files
}

// List lists the blob directory at path, and does not modify it. If live is set, temporary files may be in
// use and are ignored.
func List(ctx context.Context, path string, live bool) (*Listing, error) {
	dir, err := openDirectory(path, true, false)
	if err != nil {
		return nil, err
	}
	b := &Listing{Path: dir.file}
	if !live {
		if b.Temps, err = dir.temps(); err != nil {
			return nil, err
		}
	}
	if b.Names, err = dir.list(ctx, nil); err != nil {
		return nil, err
	}
	return b, nil
}

// temps returns the paths of the directory's temporary files, including Python's.
func (d *directory) temps() (paths []string, err error) {
	entries, err := os.ReadDir(d.temp())
	if ignoreMissing(err) != nil {
		return nil, err
	}
	for _, e := range entries {
		paths = append(paths, filepath.Join(d.temp(), e.Name()))
	}
	marker := filepath.Join(d.path, blobdir.Marker+blobTempSuffix)
	if _, err := os.Lstat(marker); err == nil {
		paths = append(paths, marker)
	} else if !isMissing(err) {
		return nil, err
	}
	return paths, nil
}

// LiveEnd is the end of a log that may be growing.
type LiveEnd struct {
	Last   storage.TID
	Opened time.Time // when its writer has opened it; zero if that is unknown
}

// IsOrphan reports whether a listed blob, of which a log has no record up to end, is an orphan. It is not if an abort
// or a pack has removed it since, or if a commit or a copy may be about to write its record.
func (file Locator) IsOrphan(name Name, end LiveEnd) bool {
	info, err := os.Lstat(file(name.OID, name.TID))
	if isMissing(err) {
		return false
	}
	predatesWriter := err == nil && info.ModTime().Before(end.Opened) && name.TID.Time().Before(end.Opened)
	return name.TID <= end.Last || predatesWriter
}

// IsOrphan is [Locator.IsOrphan] for the store's directory.
func (s *Store) IsOrphan(name Name, end LiveEnd) bool { return s.Locator().IsOrphan(name, end) }

// Salvage transfers the blobs of a damaged storage to a new directory. It does not modify the source.
type Salvage struct {
	Source Locator
	filter *Filter
	fresh  *directory
	old    *Files // nil if the source has no sums
	table  *table
}

// NewSalvage creates the directory fresh with the layout of the directory from. If from is empty, source
// locates the blobs.
func NewSalvage(from string, source Locator, fresh string) (*Salvage, error) {
	invalid := func(reason string) error { return &storage.InvalidError{Op: "recover", Reason: reason} }
	if fresh == "" {
		return nil, invalid("no blob directory was given for the new file")
	}
	b := &Salvage{Source: source}
	lawn := false
	if from != "" {
		old, err := openDirectory(from, true, false)
		if err != nil {
			return nil, err
		}
		b.Source, b.filter, lawn = old.file, newFilter(old), old.isLawn()
	}
	if b.Source == nil {
		return nil, invalid("no source blob directory was given")
	}
	if err := os.Mkdir(fresh, privateDir); err != nil {
		if errors.Is(err, fs.ErrExist) {
			err = errors.Join(invalid(fresh+" already exists"), err)
		}
		return nil, err
	}
	var err error
	if old, missing := os.Stat(from); missing == nil {
		perm := osfile.CopyPerm(fresh, old.Mode().Perm(), osfile.Directory(from))
		err = errors.Join(os.Chmod(fresh, perm), osfile.ChownLike(fresh, old))
	}
	if err == nil {
		err = b.open(fresh, lawn)
	}
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(fresh))
	}
	return b, nil
}

func (b *Salvage) open(path string, lawn bool) (err error) {
	if lawn {
		d := directory{path: path, sync: true, syncFile: (*os.File).Sync}
		if err := d.writeMarker(blobdir.Marker, blobdir.Lawn); err != nil {
			return err
		}
	}
	b.fresh, err = openDirectory(path, false, true)
	return err
}

// MayHave returns false only if the source has no blobs of oid.
func (b *Salvage) MayHave(oid storage.OID) bool { return b.filter.mayHave(oid) }

// KeepSums makes Transfer check the blobs in old, which may be nil, and record their sums beside the new log at dataFile.
// It must precede the other methods.
func (b *Salvage) KeepSums(old *Files, dataFile string) {
	_ = os.Remove(dataFile + blobdir.SumsSuffix) // of an earlier file
	b.old, b.table = old, openTable(dataFile, true, func(error) {})
}

// Transfer durably links or copies the object's blob that has the tid from in the source. A damaged one keeps its
// original sums (rule V16), as does one that cannot be read.
func (b *Salvage) Transfer(ctx context.Context, from storage.TID, name Name) (damaged bool, _ error) {
	if err := b.fresh.linkDurably(osfile.RealPath(b.Source(name.OID, from)), name); err != nil {
		return false, err
	}
	sum, err := b.old.examine(ctx, Name{name.OID, from})
	if err != nil {
		sum = b.old.expected(Name{name.OID, from})
	}
	if sum != nil {
		b.table.record(name, sum)
	}
	return sum != nil && sum.damaged != nil, ctx.Err()
}

// Close makes the sums durable.
func (b *Salvage) Close() { b.table.close() }

// Discard removes the new directory and its sums.
func (b *Salvage) Discard() error {
	return errors.Join(os.RemoveAll(b.fresh.path), os.RemoveAll(b.table.path()))
}
