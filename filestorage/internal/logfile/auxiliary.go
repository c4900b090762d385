package logfile

import (
	"context"
	"hash/crc32"
	"io"
	"os"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/auxfile"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
)

// FileChecker returns the checker for the files beside the log. Only the caller limits its reads, because a timeout of
// the guard would fail the loads too.
func (l *Log) FileChecker(peers heal.Peers) auxfile.Checker {
	l.mu.Lock()
	defer l.mu.Unlock()
	return auxfile.Checker{Disk: l.disk, Turns: l.current.Turns, Report: peers.Report, ReadAt: l.ReadAt}
}

// LockFile describes the lock file, which Python cannot take while it has a bad sector.
func (l *Log) LockFile() auxfile.File {
	path := l.path + LockSuffix
	return auxfile.File{Path: path, Rewrite: func(context.Context, auxfile.Damage) error { return auxfile.Overwrite(path, lockContent()) }}
}

// ValidateSums checks the last CRC in a file of sums, which covers all that precedes it.
func ValidateSums(r io.Reader, size int64) error {
	hash := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	if _, err := io.CopyN(hash, r, max(0, size-crc32.Size)); err != nil {
		return err
	}
	return readCRC(r, hash.Sum32())
}

// DiskResponds distinguishes a bad sector from a disk that has failed: it reports whether one of a few later
// blocks of the log, or the lock file beside it, can be read past the page cache.
func (l *Log) DiskResponds() bool {
	f, err := os.Open(l.path)
	if err != nil {
		return false
	}
	defer f.Close() // only read
	log, err := f.Stat()
	if err != nil {
		return false
	}
	d := osfile.NewDirect(f)
	defer d.Close()
	for _, off := range []int64{log.Size() - 1, log.Size() / 3} {
		if off >= BlockSize && osfile.ReadFull(d, make([]byte, 1), off) == nil {
			return true
		}
	}
	if lock, err := os.Stat(l.path + LockSuffix); err != nil || !osfile.SameDevice(log, lock) {
		return false
	}
	_, err = osfile.ReadUncached(l.path+LockSuffix, 1)
	return err == nil
}
