package blobstore

import (
	"context"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// Size returns the length of a revision's blob. ok is false unless that is a regular file. Size reports no fault.
func (s *Store) Size(ctx context.Context, oid storage.OID, tid storage.TID) (size int64, ok bool) {
	info, err := onDisk(ctx, s, func() (os.FileInfo, error) { return os.Stat(s.dir.file(oid, tid)) }, nil)
	if err != nil {
		return 0, false
	}
	return info.Size(), info.Mode().IsRegular()
}

// Weigh returns the length of a blob, or 0 if there is none. It prefers the length in the sums, because on a cold
// disk each file costs several seeks.
func (s *Store) Weigh(ctx context.Context, name Name) int64 {
	if t := s.dir.table; t != nil {
		if first, found := t.find(newSlot(name, 0)); found {
			return first.size()
		}
	}
	size, _ := s.Size(ctx, name.OID, name.TID)
	return size
}

// IsSeparateVolume reports whether BlobDir.old would be on another device, so that a sweep keeps no blobs.
func (s *Store) IsSeparateVolume() bool {
	dir, dirErr := os.Stat(s.dir.path)
	parent, parentErr := os.Stat(filepath.Dir(s.dir.path))
	return dirErr == nil && parentErr == nil && !osfile.SameDevice(dir, parent)
}
