package blobstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/filestorage/internal/setaside"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/blobshape"
	"github.com/zeoraid/raidstorage/storage"
)

// A blob is repaired in two steps. StageRepair holds no lock while it copies the good blob to tmp,
// fsyncs it and reads it back. Place holds the commit lock for a few system calls, independent of
// the blob's size: it durably links the damaged file into the subdirectory "damaged", and then
// renames the new file over it. A crash leaves either the old or the new file. Stamps detect files
// that have changed in between.

// stampOf identifies a file and its version by its metadata.
func stampOf(info fs.FileInfo) string {
	return blobshape.Stamp(info.Size(), fmt.Sprintf("changed %d%s", info.ModTime().UnixNano(), osfile.Identity(info)))
}

// stamp returns the stamp of the file at path, or "" if the file is missing but the blob directory
// is present. A symbolic link has the stamp of its target, so links to one file count as one copy.
func (d *directory) stamp(path string) (string, error) {
	info, err := os.Stat(path)
	switch {
	case err == nil && !info.Mode().IsRegular():
		return "", &storage.InvalidError{Op: "stat blob", Reason: path + " is not a regular file"}
	case err == nil:
		return stampOf(info), nil
	case !isMissing(err):
		return "", err
	}
	// In an unmounted directory, every file is missing.
	if _, err := os.Stat(filepath.Join(d.path, blobdir.Marker)); err != nil {
		return "", fmt.Errorf("the blob directory is missing: %w", err)
	}
	return "", nil
}

// Repairs counts the blobs that were installed for earlier transactions, each of which outdates a [Filter].
// s may be nil.
func (s *Store) Repairs() uint64 {
	if s == nil {
		return 0
	}
	return s.repairs.Load()
}

// Stamp identifies the current state of a blob file. It is empty if the file is missing.
func (s *Store) Stamp(ctx context.Context, oid storage.OID, tid storage.TID) (string, error) {
	stamp, err := onDisk(ctx, s, func() (string, error) { return s.dir.stamp(s.dir.file(oid, tid)) }, nil)
	if err != nil {
		return "", s.failed(ctx, "stat blob", Name{oid, tid}, err)
	}
	return stamp, nil
}

// Repair is the staged replacement of a damaged or missing blob.
type Repair struct {
	s     *Store
	oid   storage.OID
	tid   storage.TID
	temp  string
	sums  sums
	stamp string // stamp of temp when it was verified
}

// StageRepair durably copies the replacement for a damaged blob to a temporary file, and verifies it.
func (s *Store) StageRepair(ctx context.Context, oid storage.OID, tid storage.TID, good storage.BlobSum, blob io.Reader) (*Repair, error) {
	f, err := s.createBlob(ctx, oid, false)
	if err != nil {
		return nil, err
	}
	m := &Repair{s: s, oid: oid, tid: tid, temp: f.Name()}
	if err = s.copyBlob(ctx, oid, f, blob, &m.sums); err == nil {
		err = s.syncBlob(oid, f)
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = m.check(ctx, good)
	}
	if err != nil {
		m.Discard()
		return nil, err
	}
	return m, nil
}

// check verifies the staged copy.
func (m *Repair) check(ctx context.Context, good storage.BlobSum) error {
	f, err := os.Open(m.temp)
	if err != nil {
		return m.s.opts.IOError("repair blob", err)
	}
	defer f.Close()
	got, err := storage.SumBlob(ctx, f)
	if err != nil {
		return m.s.opts.IOError("repair blob: read the staged copy", err)
	}
	if got != good {
		return &storage.InvalidError{Op: "repair blob", Reason: "the staged copy does not match the expected size and checksum"}
	}
	info, err := f.Stat()
	if err != nil {
		return m.s.opts.IOError("repair blob", err)
	}
	m.stamp = stampOf(info)
	return nil
}

// MatchesSums reports whether the replacement has the contents that were recorded for the blob.
func (m *Repair) MatchesSums() bool { return m.sums.equal(m.s.dir.table.get(Name{m.oid, m.tid})) }

// Place replaces the file whose stamp is damaged, and returns where that file is kept. The caller holds the
// commit lock, excludes packs, and has found the revision in the log.
func (m *Repair) Place(ctx context.Context, damaged string) (kept string, err error) {
	s, d := m.s, m.s.dir
	s.replacing.Lock()
	defer s.replacing.Unlock()
	final := d.file(m.oid, m.tid)
	for path, want := range map[string]string{final: damaged, m.temp: m.stamp} {
		switch now, err := d.stamp(path); {
		case err != nil:
			return "", s.opts.IOError("repair blob", err)
		case now != want:
			return "", &storage.InvalidError{Op: "repair blob", Reason: path + " changed during the repair"}
		}
	}
	if err := ctx.Err(); err != nil {
		return "", err
	}
	if damaged != "" {
		if kept, err = s.keep(Name{m.oid, m.tid}, final); err != nil {
			return "", s.opts.IOError("repair blob: back up the damaged file", err)
		}
	}
	name := Name{m.oid, m.tid}
	if known := d.table.recorded(name); damaged == "" && known != nil && m.sums.equal(known.damaged) {
		m.sums = *known // the damage returns from a backend without sums
	}
	isDamaged := m.sums.damaged != nil
	if isDamaged { // first, so that no crash leaves damage without its sums
		m.record()
	} else if !m.sums.equal(d.table.get(name)) { // first, or after a crash a read could undo the repair
		d.table.report(d.table.put(name, nil))
	}
	s.orphans.add(m.oid)
	err = d.place(m.oid, false, func() error { return d.move(m.temp, final) })
	s.repairs.Add(1)
	if err == nil {
		err = errors.Join(d.syncDir(filepath.Dir(final)), d.syncDeferred())
	}
	if err != nil {
		err = s.opts.IOError("repair blob", err)
		s.opts.Fail("blob repair failed", err)
		return kept, err
	}
	if !isDamaged {
		m.record()
	}
	s.opts.Log.Warn("repaired a damaged blob", "backend", s.opts.DataFile, "oid", m.oid, "tid", m.tid, "kept", kept)
	return kept, nil
}

func (m *Repair) record() {
	table, name := m.s.dir.table, Name{m.oid, m.tid}
	table.free(name.lost())
	table.record(name, &m.sums)
	table.syncDamage()
}

// Discard removes the replacement, unless it has been placed.
func (m *Repair) Discard() {
	if m.s.enter() != nil {
		return // the next open removes it
	}
	defer m.s.calls.Done()
	m.s.removeTempBlob(m.temp)
}

// keep durably links or copies a file of a blob that is about to be replaced or removed, and returns the new path (rule Q7).
func (s *Store) keep(name Name, path string) (string, error) {
	d := s.dir
	from, dir := osfile.RealPath(path), filepath.Join(d.path, setaside.BlobDir)
	if err := d.makeDir(dir, 0o777); err != nil {
		return "", err
	}
	var kept string
	for i := 0; i == 0 || osfile.Exists(kept) || osfile.Exists(kept+setaside.CopySuffix); i++ {
		kept = filepath.Join(dir, fmt.Sprintf("%v-%v.%d", name.OID, name.TID, i))
	}
	if os.Link(from, kept) != nil { // the target of a symbolic link may have another owner or file system
		info, err := os.Stat(from)
		if err == nil {
			err = s.opts.SetAside.Admit(info.Size())
		}
		kept += setaside.CopySuffix
		if err == nil {
			err = d.copyFile(from, kept)
		}
		if err != nil {
			return "", err
		}
	}
	return kept, d.syncDir(dir)
}
