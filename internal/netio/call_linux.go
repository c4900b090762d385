//go:build linux && !race

package netio

import (
	"syscall"
	"unsafe"
)

const supported = true

// maxRawCall is the most that a raw call copies. For its time the garbage collector waits.
const maxRawCall = 64 << 10

// The calls here do not block, so Go's scheduler is not told of them. If it is, while
// nothing else runs, it wakes a thread that looks every 20 microseconds whether the call
// blocks. On a machine with few processors that thread gets in the way of a client, which
// is on its way to read the answer.

func write(fd uintptr, b []byte) (int, error) {
	return raw(syscall.SYS_WRITE, fd, b[:min(len(b), maxRawCall)])
}

func read(fd uintptr, b []byte) (int, error) {
	return raw(syscall.SYS_READ, fd, b[:min(len(b), maxRawCall)])
}

// raw makes a call with a buffer that is not empty.
func raw(call, fd uintptr, b []byte) (int, error) {
	n, _, errno := syscall.RawSyscall(call, fd, uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)))
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}
