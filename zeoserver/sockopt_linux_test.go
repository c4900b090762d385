package zeoserver_test

import (
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// seenConns is a listener that exposes its accepted connections.
type seenConns struct {
	net.Listener
	conns chan *net.TCPConn
}

func (l seenConns) Accept() (net.Conn, error) {
	nc, err := l.Listener.Accept()
	if err == nil {
		l.conns <- nc.(*net.TCPConn)
	}
	return nc, err
}

// The client's lock must be released in time. While data is unacknowledged, the kernel sends no
// keepalives, and by default retransmits for 15 minutes.
func TestAClientWhoseMachineIsLostIsDroppedInTime(t *testing.T) {
	t.Parallel()
	const limit = 70 * time.Second
	srv := serve(t, zeoserver.Config{WriteTimeout: limit})
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := seenConns{inner, make(chan *net.TCPConn, 1)}
	srv.alsoServe(t, l)
	nc, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	shakeHands(t, nc, zeowire.Pickle).registered()
	raw, err := (<-l.conns).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	var most int
	var failed error
	if err := raw.Control(func(fd uintptr) { most, failed = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT) }); err != nil || failed != nil {
		t.Fatal(err, failed)
	}
	if got := time.Duration(most) * time.Millisecond; got != limit {
		t.Errorf("the system gives up after %v, want %v", got, limit)
	}
}
