package filefixture

import (
	"os"
	"runtime"
	"syscall"
	"unsafe"
)

// AsUserOf runs f as a user with group as a supplementary group. Unless the tests run as root, it
// runs f as the current user.
func AsUserOf(group int, f func() error) error {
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
