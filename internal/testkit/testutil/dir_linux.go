package testutil

import (
	"testing"

	"golang.org/x/sys/unix"
)

// PreallocatingDir returns a temporary directory in which a file storage can reserve space: that of
// t.TempDir if it [Preallocates], and otherwise a [MemoryDir].
func PreallocatingDir(t testing.TB) string {
	t.Helper()
	if dir := t.TempDir(); Preallocates(t, dir) {
		return dir
	}
	dir := MemoryDir(t)
	if !Preallocates(t, dir) {
		t.Fatal("neither the temporary directory nor /dev/shm is on ext4, XFS or tmpfs")
	}
	return dir
}

// Preallocates reports whether dir is on ext4, XFS or tmpfs. It does not ask package osfile, whose
// answer the tests check.
func Preallocates(t testing.TB, dir string) bool {
	t.Helper()
	var st unix.Statfs_t
	Must(t, unix.Statfs(dir, &st))
	kind := uint32(st.Type)
	return kind == unix.EXT4_SUPER_MAGIC || kind == unix.XFS_SUPER_MAGIC || kind == unix.TMPFS_MAGIC
}
