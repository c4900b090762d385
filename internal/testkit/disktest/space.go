//go:build linux

package disktest

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
)

// FillInodes takes all free inodes of a small ext4 file system, until free is called. It must
// precede [Disk.Fill].
func (d *Disk) FillInodes() (free func()) {
	d.t.Helper()
	d.check(os.WriteFile(filepath.Join(d.Dir, "filler"), nil, 0o600)) // for Fill
	dir := filepath.Join(d.Dir, "inodes")
	err := os.Mkdir(dir, 0o700)
	for i := 0; err == nil; i++ {
		err = syscall.Mknod(filepath.Join(dir, strconv.Itoa(i)), syscall.S_IFREG|0o600, 0)
	}
	if !errors.Is(err, syscall.ENOSPC) {
		d.t.Fatal(err)
	}
	return func() { d.check(os.RemoveAll(dir)) }
}

// Clone copies the file or directory at path to path.copy, sharing its blocks, as cp does by default
// on XFS and btrfs.
func (d *Disk) Clone(path string) {
	d.t.Helper()
	d.run("cp", "-a", "--reflink=always", path, path+".copy")
}
