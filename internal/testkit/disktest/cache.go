//go:build linux

package disktest

import (
	"bytes"
	"os"

	"golang.org/x/sys/unix"
)

// CachedPages returns how many pages of a file are in the page cache, and how many of those have not reached the disk.
// Pages that the kernel has reclaimed still count, unlike those that a program has dropped. It needs Linux 6.5.
func (d *Disk) CachedPages(path string) (cached, unwritten uint64) {
	d.t.Helper()
	f, err := os.Open(path)
	d.check(err)
	defer f.Close()
	var stat unix.Cachestat_t
	d.check(unix.Cachestat(uint(f.Fd()), new(unix.CachestatRange), &stat, 0))
	return stat.Cache + stat.Evicted, stat.Dirty + stat.Writeback
}

// ReplaceBelow replaces a text on the medium of a small disk, without the page cache noticing. The text
// must have been synced, and lie within one block.
func (d *Disk) ReplaceBelow(old, new string) {
	d.t.Helper()
	contents, err := os.ReadFile(d.medium)
	d.check(err)
	medium, err := os.OpenFile(d.medium, os.O_WRONLY, 0)
	d.check(err)
	defer medium.Close()
	_, err = medium.WriteAt([]byte(new), int64(bytes.Index(contents, []byte(old)))) // fails if it is missing
	d.check(err)
}
