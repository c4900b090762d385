package admin

import (
	"net"
	"net/netip"
	"os"

	"github.com/prometheus/procfs"
)

// isRootOrSelf reports whether root or the user of this process holds the remote end of a TCP connection.
// It is false if that end is on another machine or in another network namespace.
func isRootOrSelf(local, remote netip.AddrPort) bool {
	proc, err := procfs.NewFS("/proc/self") // a service may not see /proc/net
	if err != nil {
		return false
	}
	//lint:ignore SA1019 the replacement is a further library, and these tables suffice for one lookup
	for _, read := range []func() (procfs.NetTCP, error){proc.NetTCP, proc.NetTCP6} {
		sockets, _ := read() // the second table is missing without IPv6
		for _, s := range sockets {
			isOpen := s.Inode != 0 // the kernel lists a closed socket as root's
			if isOpen && isEndpoint(remote, s.LocalAddr, s.LocalPort) && isEndpoint(local, s.RemAddr, s.RemPort) {
				return s.UID == 0 || s.UID == uint64(os.Geteuid())
			}
		}
	}
	return false
}

func isEndpoint(a netip.AddrPort, ip net.IP, port uint64) bool {
	return uint64(a.Port()) == port && ip.Equal(a.Addr().AsSlice())
}
