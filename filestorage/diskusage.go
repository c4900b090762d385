package filestorage

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

var _ storage.RoomTeller = (*Storage)(nil)

// Room returns the disk usage and free space. It implements [storage.RoomTeller]. Close
// does not wait for a call to Room, so that a hung disk cannot block it.
func (s *Storage) Room(ctx context.Context, countBlobs bool) (storage.Room, error) {
	_, data, err := s.Size(ctx)
	if err != nil {
		return storage.Room{}, err
	}
	room := storage.Room{Data: data, Blobs: -1, Free: -1, Disk: -1}
	if orphans := s.packs.orphans.Load(); orphans != nil {
		room.PackWarning = orphans.text
		room.PackWarningIsRoutine = !orphans.hasOtherWriter
	}
	paths := []string{s.data.RealPath()}
	if s.blobs == nil {
		room.Blobs = 0
	} else {
		paths = append(paths, s.blobs.Dir())
		room.PackedBlobs, room.RetainedBlobs = s.packs.swept.removed.Load(), s.packs.swept.kept.Load()
	}
	if err := leastFreeSpace(&room, paths, osfile.DiskSpace); err != nil {
		return storage.Room{}, err
	}
	if path, err := filepath.Abs(room.Path); err == nil && room.Path != "" {
		room.Path = path // the reader may have another working directory
	}
	fewestInodes(&room, paths, osfile.DiskInodes)
	if free, _, err := osfile.DiskSpace(s.data.RealPath()); err == nil {
		room.PackSpace = free + reclaimable(s.data.RealPath()+oldSuffix)
	}
	if !countBlobs {
		room.OldFiles = s.packs.oldFiles.List(ctx)
		return room, nil
	}
	ctx = loadhint.Background(ctx) // there may be millions of files
	room.OldFiles = s.packs.oldFiles.Measure(ctx, s.data.Disks.Of(os.Stat(paths[len(paths)-1])).NewLoop())
	if s.blobs != nil {
		room.Blobs, err = s.blobs.TotalSize(ctx)
	}
	return room, err
}

// reclaimable returns the size of the file at path if deleting it would free that space, or else 0.
func reclaimable(path string) int64 {
	if info, err := os.Lstat(path); err == nil && osfile.HasOneName(info) {
		return info.Size()
	}
	return 0
}

// leastFreeSpace fills in the figures of the file system that has the least free space.
func leastFreeSpace(room *storage.Room, paths []string, ask func(path string) (free, disk int64, err error)) error {
	for _, path := range paths {
		free, disk, err := ask(path)
		if errors.Is(err, errors.ErrUnsupported) {
			continue
		}
		if err != nil {
			return &fs.PathError{Op: "statfs", Path: path, Err: err}
		}
		if room.Free < 0 || free < room.Free {
			room.Free, room.Disk, room.Path = free, disk, path
		}
	}
	return nil
}

// fewestInodes fills in the inode counts of the file system that has the fewest free inodes.
func fewestInodes(room *storage.Room, paths []string, count func(path string) (free, total int64)) {
	for _, path := range paths {
		if free, total := count(path); total > 0 && (room.Inodes == 0 || free < room.FreeInodes) {
			if abs, err := filepath.Abs(path); err == nil {
				path = abs
			}
			room.FreeInodes, room.Inodes, room.InodePath = free, total, path
		}
	}
}

// explainNoSpace adds the cause to an ENOSPC from a file system that has run out of inodes, where
// df shows free space. It returns other errors unchanged.
func explainNoSpace(err error, count func(path string) (free, total int64)) error {
	failed, ok := errors.AsType[*fs.PathError](err)
	if !ok || !errors.Is(err, syscall.ENOSPC) {
		return err
	}
	const few = 16 // the failed operation may have released some
	if free, total := count(filepath.Dir(failed.Path)); total > 0 && free < few {
		return fmt.Errorf("%w (the file system is out of inodes)", err)
	}
	return err
}
