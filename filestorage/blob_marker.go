package filestorage

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/zeoraid/raidstorage/internal/blobdir"
	"github.com/zeoraid/raidstorage/internal/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// The layout marker is a hidden file that copies often lose, after which Python writes "lawn" into a
// bushy directory. Trusting it would make every blob look lost, so the files decide.

// otherLayout returns a read-only view of the directory in the layout that it is not believed to have.
func (d *blobDir) otherLayout() *blobDir {
	if d.isLawn() {
		return &blobDir{path: d.path, layout: blobdir.Bushy}
	}
	return &blobDir{path: d.path, layout: blobdir.Lawn}
}

// hasBlobs reports whether a blob is found in the layout of d.
func (d *blobDir) hasBlobs() bool {
	for _, err := range d.all() {
		return err == nil
	}
	return false
}

// detectLayout switches to the other layout if only that has blobs, and reports whether it did. It
// notes if both have some.
func (d *blobDir) detectLayout() bool {
	other := d.otherLayout()
	if !other.hasBlobs() {
		return false
	}
	if d.mixed = d.hasBlobs(); !d.mixed {
		d.layout = other.layout
	}
	return !d.mixed
}

// unifyLayout logs a wrong marker. If blobs were written under it, so that both layouts have some, it
// moves the others to where the marker says; an interrupted move continues at the next open.
func (s *Storage) unifyLayout(ctx context.Context) error {
	d := s.blobs
	if d.wrongMarker {
		s.log.Warn("blob layout marker does not match the files; using the layout of the files", "backend", s.path, "directory", d.path, "layout", d.layout)
	}
	if !d.mixed {
		return nil
	}
	if s.readOnly {
		s.log.Warn("blob directory has files in both layouts; serving only one layout until it is opened for writing", "backend", s.path, "directory", d.path, "layout", d.layout)
		return nil
	}
	other, moved := d.otherLayout(), 0
	for name, err := range other.all() {
		storage.StillOpening(ctx)
		if err = errors.Join(err, ctx.Err()); err == nil && !exists(d.file(name.oid, name.tid)) {
			err = d.adopt(other, name)
			moved++
		}
		if err != nil {
			return fmt.Errorf("blob directory %s has files in both layouts: move them to layout %s: %w", d.path, d.layout, err)
		}
	}
	if moved > 0 {
		s.log.Warn("blob directory had files in both layouts; moved them to one layout", "backend", s.path, "directory", d.path, "layout", d.layout, "blobs", moved)
	}
	return nil
}

// adopt moves a blob from the other layout. Its new name is durable before the old one is removed.
func (d *blobDir) adopt(other *blobDir, name blobName) error {
	from := other.file(name.oid, name.tid)
	if err := d.linkDurably(osfile.RealPath(from), name); err != nil {
		return err
	}
	if err := os.Remove(from); err != nil {
		return err
	}
	other.removeEmpty(name.oid)
	return nil
}
