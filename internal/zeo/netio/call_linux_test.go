package netio

import (
	"net"
	"os"
	"syscall"
	"testing"
)

// Each system call on a packet socket makes one packet.
func TestLargeWriteTakesOneSystemCall(t *testing.T) {
	t.Parallel()
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_SEQPACKET|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	sender, receiver := os.NewFile(uintptr(fds[0]), "sender"), os.NewFile(uintptr(fds[1]), "receiver")
	defer sender.Close()
	defer receiver.Close()
	nc, err := net.FileConn(sender)
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	b := make([]byte, 100<<10)
	if n, err := New(nc).TryWrite(b); n != len(b) || err != nil {
		t.Fatalf("wrote %d of %d bytes: %v", n, len(b), err)
	}
	if n, err := receiver.Read(b); n != len(b) || err != nil {
		t.Errorf("the first system call wrote %d of %d bytes: %v", n, len(b), err)
	}
}
