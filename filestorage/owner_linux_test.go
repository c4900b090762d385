package filestorage_test

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"
	"unsafe"

	"github.com/zeoraid/raidstorage/filestorage"
)

// asUserOf runs f as a user with group as a supplementary group. Unless the tests run as root, it
// runs f as the current user.
func asUserOf(group int, f func() error) error {
	done := make(chan error)
	go func() {
		if os.Geteuid() == 0 {
			runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
			const nobody = 65534
			groups := []uint32{uint32(group)}
			for _, call := range [][4]uintptr{
				{syscall.SYS_SETGROUPS, 1, uintptr(unsafe.Pointer(&groups[0]))},
				{syscall.SYS_SETRESGID, nobody, nobody, nobody}, {syscall.SYS_SETRESUID, nobody, nobody, nobody},
			} {
				if _, _, err := syscall.RawSyscall(call[0], call[1], call[2], call[3]); err != 0 { // affects only this thread
					done <- err
					return
				}
			}
		}
		done <- f()
	}()
	return <-done
}

// A backup may read the database through its group. With the server's group instead, other users
// could read the packed file and the backup could not.
func TestNewFilesInheritTheGroupOfTheDataFile(t *testing.T) {
	t.Parallel()
	path, group := place(t, "tree.fs", ""), 4321
	if os.Geteuid() != 0 {
		groups, err := os.Getgroups()
		if err != nil {
			t.Fatal(err)
		}
		group = append(groups, os.Getegid())[0]
	}
	fresh := filepath.Join(t.TempDir(), "Data.fs")
	err := errors.Join(os.Chown(path, -1, group), os.Chmod(path, 0o640), os.Chmod(filepath.Dir(fresh), 0o777))
	for _, dir := range []string{filepath.Dir(path), filepath.Dir(fresh)} {
		err = errors.Join(err, os.Chmod(filepath.Dir(dir), 0o755))
	}
	if err != nil {
		t.Fatal(err)
	}
	err = asUserOf(group, func() error {
		_, err := filestorage.Recover(t.Context(), path, fresh, filestorage.InspectOptions{})
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if got := int(stat(t, fresh).Sys().(*syscall.Stat_t).Gid); got != group {
		t.Errorf("the new file belongs to group %d, want %d", got, group)
	}
}
