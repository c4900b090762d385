package localuser

import (
	"net"
	"syscall"
)

// OfPeer returns the user who has opened the other end of conn, or "" if that is unknown.
func OfPeer(conn *net.UnixConn) string {
	var peer *syscall.Ucred
	if raw, err := conn.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			peer, err = syscall.GetsockoptUcred(int(fd), syscall.SOL_SOCKET, syscall.SO_PEERCRED)
		})
		if err == nil && peer != nil {
			return nameOf(int(peer.Uid))
		}
	}
	return ""
}
