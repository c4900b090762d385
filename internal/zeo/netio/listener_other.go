//go:build !linux

package netio

import "net"

// CloseFirst returns l. Only on Linux does it influence the order in which a dying process closes its sockets.
func CloseFirst(l net.Listener) net.Listener { return l }
