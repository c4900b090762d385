//go:build linux && !race

package netio

import (
	"syscall"
	"unsafe"
)

const supported = true

// maxRawCall limits the bytes of a raw system call, because it blocks the garbage collector.
const maxRawCall = 64 << 10

// These system calls never block, so they bypass the Go scheduler. An ordinary call in an otherwise
// idle process wakes the runtime's monitor thread, which then polls every 20 microseconds. With few
// CPUs, that thread delays the client that is about to read the reply.

func write(fd uintptr, b []byte) (int, error) {
	if len(b) > maxRawCall { // in pieces, it would wake the peer for each
		return syscall.Write(int(fd), b)
	}
	return raw(syscall.SYS_WRITE, fd, b)
}

func read(fd uintptr, b []byte) (int, error) {
	return raw(syscall.SYS_READ, fd, b[:min(len(b), maxRawCall)])
}

// raw makes a system call on a buffer, which must not be empty.
func raw(call, fd uintptr, b []byte) (int, error) {
	n, _, errno := syscall.RawSyscall(call, fd, uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)))
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}
