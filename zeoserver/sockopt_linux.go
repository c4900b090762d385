package zeoserver

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// setUserTimeout has the system give up a client that takes nothing of what was sent to it for so long. While
// something is on its way no keep-alive is sent, and the system would try for a quarter of an hour: a client
// whose machine is lost would keep its turn until then.
func setUserTimeout(nc *net.TCPConn, limit time.Duration) {
	raw, err := nc.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(limit.Milliseconds()))
	})
}
