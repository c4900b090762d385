//go:build !linux

package localuser

import "net"

// OfPeer returns "", because the user at the other end of a socket is known only on Linux.
func OfPeer(*net.UnixConn) string { return "" }
