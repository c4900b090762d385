package blobstore

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/auxfile"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
)

// CheckFiles verifies the table of sums, with the checker of the log's disk, and the markers. s may be nil.
func (s *Store) CheckFiles(ctx context.Context, c auxfile.Checker) error {
	if s == nil {
		return nil
	}
	d := s.dir
	// A damaged slot needs no Validate: its blob lacks sums, which the reading of that blob has shown.
	if err := c.Check(ctx, auxfile.File{Path: d.table.path(), Rewrite: d.table.rewrite}); err != nil {
		return err
	}
	c.Disk = s.disk
	layout := d.markerFile(blobdir.Marker, d.layout)
	layout.Validate = validateLayout
	return c.Check(ctx, layout, d.markerFile(blobIDFile, d.id))
}

func (d *directory) markerFile(name, content string) auxfile.File {
	return auxfile.File{Path: filepath.Join(d.path, name), Rewrite: func(context.Context, auxfile.Damage) error {
		return d.rewriteMarker(name, content)
	}}
}

func validateLayout(r io.Reader, _ int64) error {
	b, err := io.ReadAll(io.LimitReader(r, auxfile.Block))
	if layout := string(bytes.TrimSpace(b)); err == nil && layout != blobdir.Bushy && layout != blobdir.Lawn {
		return fmt.Errorf("unknown layout %.20q", layout)
	}
	return err
}

// rewriteMarker writes a marker in place, because the id has the locks of the directory's writers.
func (d *directory) rewriteMarker(name, content string) error {
	if content == "" || !d.isPresent() || !d.isOpened() {
		return errors.New("the blob directory is not the one that was opened")
	}
	return auxfile.Overwrite(filepath.Join(d.path, name), content)
}

// probeMarker reads the layout marker past the page cache. It returns an error only if the disk seems to have failed:
// the marker can be neither read nor rewritten, and the id cannot be read either.
func (s *Store) probeMarker() error {
	d := s.dir
	read := func(name string) error {
		_, err := osfile.ReadUncached(filepath.Join(d.path, name), 1)
		return err
	}
	bad := read(blobdir.Marker)
	if !osfile.IsBadSector(bad) { // an old directory has no marker
		return nil
	}
	if s.opts.ReadOnly {
		return bad
	}
	outcome, left := heal.Repaired, cmp.Or(d.rewriteMarker(blobdir.Marker, d.layout), read(blobdir.Marker))
	if left != nil {
		outcome = heal.Unreadable
		if read(blobIDFile) != nil {
			return bad
		}
	}
	s.reportBadSector(filepath.Join(d.path, blobdir.Marker), auxfile.Damage{Blocks: []int64{0}, Err: left}, outcome)
	return nil
}

// reportBadSector reports a fault of an auxiliary file that something other than a verification has met.
func (s *Store) reportBadSector(path string, d auxfile.Damage, outcome heal.Outcome) {
	if s.opts.Peers != nil {
		s.opts.Peers.Report(d.Fault(path, outcome))
	} else if outcome == heal.Repaired {
		s.opts.Log.Warn("rewrote a file that had a bad sector", "backend", s.opts.DataFile, "path", path)
	}
}

// rewrite writes the bad blocks again: from the page cache, or else empty. Their blobs are then adopted (rule Q11).
func (t *table) rewrite(_ context.Context, d auxfile.Damage) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.f.Load()
	if f == nil || len(d.Blocks) == 0 || !t.isAtPathLocked() {
		return t.renewLocked()
	}
	for _, at := range d.Blocks {
		if at >= t.size {
			break
		}
		b := make([]byte, auxfile.Block)
		if _, err := f.ReadAt(b, at); osfile.IsBadSector(err) {
			clear(b)
			t.reduced.Store(true)
		} else if err != nil && err != io.EOF {
			return err
		}
		if err := t.writeLocked(b, at); err != nil {
			return err
		}
	}
	return t.syncLocked()
}

// salvage fills b from offset at of a table, with zeros for what it cannot read, and returns the offsets of the bad
// blocks. After an error it bypasses the page cache, in which a bad sector also fails its neighbors.
func salvage(cached, direct io.ReaderAt, b []byte, at int64) (bad []int64) {
	n, err := cached.ReadAt(b, at)
	clear(b[n:])
	if !osfile.IsBadSector(err) {
		return nil
	}
	for i := n / auxfile.Block * auxfile.Block; i < len(b); i += auxfile.Block {
		if _, err := direct.ReadAt(b[i:min(len(b), i+auxfile.Block)], at+int64(i)); osfile.IsBadSector(err) {
			bad = append(bad, at+int64(i))
		}
	}
	return bad
}
