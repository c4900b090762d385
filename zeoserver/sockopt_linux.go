package zeoserver

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// setUserTimeout makes the kernel drop a connection whose data stays unacknowledged for limit. No
// keep-alives are sent while data is in flight, and retransmissions last about 15 minutes, during
// which a client on a dead machine would keep the commit lock.
func setUserTimeout(nc *net.TCPConn, limit time.Duration) {
	raw, err := nc.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(limit.Milliseconds()))
	})
}
