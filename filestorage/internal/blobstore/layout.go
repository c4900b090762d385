package blobstore

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// The layout marker is a hidden file that copies often lose, after which Python writes "lawn" into a
// bushy directory. Trusting it would make every blob look lost, so the files decide.

// otherLayout returns a read-only view of the directory in the other layout.
func (d *directory) otherLayout() *directory {
	if d.isLawn() {
		return &directory{path: d.path, layout: blobdir.Bushy}
	}
	return &directory{path: d.path, layout: blobdir.Lawn}
}

// hasBlobs reports whether a blob is found in the layout of d.
func (d *directory) hasBlobs() bool {
	for _, err := range d.all() {
		return err == nil
	}
	return false
}

// detectLayout switches to the other layout if only that one has blobs, and reports whether it did.
// It sets d.mixed if both layouts have blobs.
func (d *directory) detectLayout() bool {
	other := d.otherLayout()
	if !other.hasBlobs() {
		return false
	}
	if d.mixed = d.hasBlobs(); !d.mixed {
		d.layout = other.layout
	}
	return !d.mixed
}

// unifyLayout logs a wrong marker. If both layouts have blobs, it moves them all to the layout that
// the marker names. An interrupted move continues at the next open.
func (s *Store) unifyLayout(ctx context.Context) error {
	d := s.dir
	if d.wrongMarker {
		s.opts.Log.Warn("blob layout marker does not match the files; using the layout of the files",
			"backend", s.opts.DataFile, "directory", d.path, "layout", d.layout)
	}
	if !d.mixed {
		return nil
	}
	if s.opts.ReadOnly {
		s.opts.Log.Warn("blob directory has files in both layouts; serving only one layout until it is opened for writing",
			"backend", s.opts.DataFile, "directory", d.path, "layout", d.layout)
		return nil
	}
	other, moved := d.otherLayout(), 0
	names, err := other.list(ctx, nil)
	if err == nil {
		err = errors.Join(other.detachLinks(ctx, other, names), d.detachLinks(ctx, other, names))
	}
	if err != nil {
		return fmt.Errorf("blob directory %s has files in both layouts: %w", d.path, err)
	}
	for name, err := range other.all() {
		storage.StillOpening(ctx)
		if err = errors.Join(err, ctx.Err()); err == nil && !osfile.Exists(d.file(name.OID, name.TID)) {
			err = d.adopt(other, name)
			moved++
		}
		if err != nil {
			return fmt.Errorf("blob directory %s has files in both layouts: move them to layout %s: %w", d.path, d.layout, err)
		}
	}
	if moved > 0 {
		s.opts.Log.Warn("blob directory had files in both layouts; moved them to one layout",
			"backend", s.opts.DataFile, "directory", d.path, "layout", d.layout, "blobs", moved)
	}
	return nil
}

// adopt moves a blob from the other layout. Its new name is durable before the old one is removed.
func (d *directory) adopt(other *directory, name Name) error {
	from := other.file(name.OID, name.TID)
	if err := d.linkDurably(osfile.RealPath(from), name); err != nil {
		return err
	}
	if err := os.Remove(from); err != nil {
		return err
	}
	other.removeEmpty(name.OID)
	return nil
}
