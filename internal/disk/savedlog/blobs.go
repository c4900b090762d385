package savedlog

import (
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"slices"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// oldSuffix names the file and the blob directory that a pack keeps.
const oldSuffix = ".old"

// replacedSuffix names the empty file of [MarkReplacedBlobs].
const replacedSuffix = ".replaced"

// MarkReplacedBlobs durably records that the history of the saved log at path has blobs whose contents have changed since
// it was served. A tail shares the earlier blobs with the live log.
func MarkReplacedBlobs(path string) error {
	if HasReplacedBlobs(path) {
		return nil
	}
	f, err := osfile.CreateLike(path+replacedSuffix, os.O_WRONLY, path)
	if err != nil {
		return err
	}
	return errors.Join(f.Close(), osfile.SyncParent(path))
}

// HasReplacedBlobs reports whether [MarkReplacedBlobs] was called for path.
func HasReplacedBlobs(path string) bool {
	_, err := os.Lstat(path + replacedSuffix)
	return err == nil
}

// HiddenBlobs returns the prefix of the directories for saved blobs that cannot leave the file system of
// blobDir. Data.fs.trN.blobs is then a symbolic link to one of them.
func HiddenBlobs(blobDir string) string { return filepath.Join(blobDir, ".raidstorage-saved") }

// ProtectBlobs closes the blob directory of the saved log at path to other users, unless they can read that log. It has
// left the parent of the backend's blob directory, which may be all that kept them out. A link to [HiddenBlobs] has not.
func ProtectBlobs(path string) error {
	const others = 0o007
	if log, err := os.Stat(path); err == nil && log.Mode()&others != 0 {
		return nil
	}
	dir, err := os.Lstat(path + BlobsSuffix)
	if err != nil || !dir.IsDir() || dir.Mode()&others == 0 {
		return err
	}
	if err := os.Chmod(path+BlobsSuffix, dir.Mode()&^others); err != nil && !osfile.IsDenied(err) {
		return err
	}
	return nil
}

// Blobs lists the directories in which a backend keeps blobs of other histories than its current one. A name
// proves nothing about the contents of such a file (rule V15).
type Blobs []blobsUpTo

type blobsUpTo struct {
	dir  string
	last storage.TID
}

// BlobsOf returns the blobs of a backend's saved logs, newest first, and those that its last pack has removed.
func BlobsOf(dataFS, blobDir string) (all Blobs) {
	add := func(log, dir string) {
		if _, err := os.Stat(dir); err == nil {
			all = append(all, blobsUpTo{dir, lastTID(log)})
		}
	}
	for _, path := range slices.Backward(List(dataFS)) {
		add(path, path+BlobsSuffix)
	}
	add(dataFS+oldSuffix, filepath.Clean(blobDir)+oldSuffix)
	return all
}

// From returns the directories that may have blobs of the transaction tid or a later one.
func (b Blobs) From(tid storage.TID) (dirs []string) {
	for _, d := range b {
		if d.last >= tid {
			dirs = append(dirs, d.dir)
		}
	}
	return dirs
}

// lastTID returns the last transaction of the FileStorage at path, or MaxTID if it cannot be read. It checks
// nothing, because a wrong result only costs time or space.
func lastTID(path string) storage.TID {
	f, err := os.Open(path)
	if err != nil {
		return storage.MaxTID
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return storage.MaxTID
	}
	var length, tid [8]byte
	trailer := info.Size() - int64(len(length))
	if _, err = f.ReadAt(length[:], trailer); err == nil {
		_, err = f.ReadAt(tid[:], trailer-int64(binary.BigEndian.Uint64(length[:])))
	}
	if err != nil {
		return storage.MaxTID
	}
	return storage.TID(binary.BigEndian.Uint64(tid[:]))
}
