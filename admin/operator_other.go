//go:build !linux

package admin

import "net/netip"

// isRootOrSelf returns false, because the user at the other end of a TCP connection is known only on Linux.
func isRootOrSelf(_, _ netip.AddrPort) bool { return false }
