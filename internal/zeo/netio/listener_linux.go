package netio

import (
	"errors"
	"net"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	// maxDescriptor bounds the descriptor table, which the kernel grows to the highest number in use.
	maxDescriptor = 1 << 16
	// listenerSlots is how many numbers at the top of the table are available to listeners.
	listenerSlots = 32
)

// CloseFirst returns a listener that stops accepting before its connections are closed when the process is killed
// or crashes. If that cannot be arranged, it returns l.
//
// A ZEO client reconnects as soon as its connection is closed. If the dying process still listens, the client is
// accepted and then reset, and it never retries that address as long as another of its addresses refuses connections.
//
// Linux releases the files of an exiting process in descending order of their highest descriptor, so the listener
// gets a second descriptor above those of its connections.
func CloseFirst(l net.Listener) net.Listener {
	socket, ok := l.(syscall.Conn)
	if !ok {
		return l
	}
	raw, err := socket.SyscallConn()
	var limit unix.Rlimit
	if err != nil || unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) != nil {
		return l
	}
	var high int
	var dupErr error
	err = raw.Control(func(fd uintptr) {
		high, dupErr = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, int(min(limit.Cur, maxDescriptor))-listenerSlots)
	})
	if err != nil || dupErr != nil {
		return l
	}
	return &closeFirstListener{Listener: l, Conn: socket, high: os.NewFile(uintptr(high), "listener")}
}

type closeFirstListener struct {
	net.Listener
	syscall.Conn
	high *os.File
}

// Close implements net.Listener.
func (l *closeFirstListener) Close() error { return errors.Join(l.high.Close(), l.Listener.Close()) }
