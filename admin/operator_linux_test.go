package admin

import (
	"net"
	"net/netip"
	"testing"
)

// The kernel lists a closed socket as root's, so any user could send a request and close the connection at once.
func TestOnlyAnOpenLocalSocketIdentifiesItsUser(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	local, remote := l.Addr().(*net.TCPAddr).AddrPort(), client.LocalAddr().(*net.TCPAddr).AddrPort()
	if !isRootOrSelf(local, remote) {
		t.Error("this process is not recognized")
	}
	if isRootOrSelf(local, netip.AddrPortFrom(netip.MustParseAddr("192.0.2.1"), remote.Port())) {
		t.Error("the same port of another machine is taken for this process")
	}
	client.Close()
	if isRootOrSelf(local, remote) {
		t.Error("a closed socket has a user")
	}
}
