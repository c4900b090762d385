// Package presence lets the writers of a blob directory notice each other, so that none removes the blobs
// of another (rule K10). It works only on Linux, and Python's FileStorage does not take part.
//
// Each writer holds a shared lock on one byte of the directory's id file. The path of its data file selects
// the byte, so that a restore can tell the server that it restores from any other.
package presence

import (
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// span is a range of bytes. A length of 0 reaches to the end of any file.
type span struct{ start, length int64 }

// byteOf returns the byte of the writer of dataFile. It is not the first, and fits any lock protocol.
func byteOf(dataFile string) int64 {
	return 1 + int64(crc32.ChecksumIEEE([]byte(mounts.Resolve(dataFile)))>>2)
}

// Lock announces one writer. The zero value sees no others.
type Lock struct{ f *os.File }

// Announce takes the lock for the writer of dataFile, if the file system allows it.
func Announce(blobDir, dataFile string) Lock {
	l := open(blobDir)
	l.share(span{byteOf(dataFile), 1})
	return l
}

func open(blobDir string) Lock {
	f, _ := os.Open(filepath.Join(blobDir, blobdir.IDFile)) // without the file, no writer is seen
	return Lock{f}
}

// SeesOthers reports whether another writer holds the directory.
func (l Lock) SeesOthers() bool {
	_, held := l.findOther(span{})
	return held
}

// Withdraw releases the lock.
func (l Lock) Withdraw() {
	l.unlock()      // a forked child may still have the descriptor
	_ = l.f.Close() // it was not written, and may be nil
}

// HasWriter reports whether any storage holds blobDir.
func HasWriter(blobDir string) bool {
	l := open(blobDir)
	defer l.Withdraw()
	return l.SeesOthers()
}

// Hint returns how to separate blobDir from another writer. A copy made with cp -al has its own directory, but shares
// the id file and thus the lock. It must keep the id, or its mirror would take the directory for a new one.
func Hint(blobDir string) string {
	const ownDir = "give each backend of each server its own blob-dir"
	info, err := os.Stat(filepath.Join(blobDir, blobdir.IDFile))
	if err != nil || osfile.HasOneName(info) {
		return ownDir
	}
	return fmt.Sprintf("%s; if each has one, the cause is a hard link to the file %s, as cp -al makes: "+
		"stop the copy's server, and run in the copy's blob-dir: cp -p %[2]s %[2]s.new && mv %[2]s.new %[2]s", ownDir, blobdir.IDFile)
}

// HasOtherWriter reports whether a storage other than that of dataFile holds blobDir. If dataFile may be open,
// a writer that locks the whole file is taken for its own.
func HasOtherWriter(blobDir, dataFile string, mayBeOpen bool) bool {
	l, own := open(blobDir), byteOf(dataFile)
	defer l.Withdraw()
	for _, within := range []span{{0, own}, {own + 1, 0}} {
		found, held := l.findOther(within)
		if isUnnamed := found == (span{}); held && !(isUnnamed && mayBeOpen) {
			return true
		}
	}
	return false
}
