package remote_test

import (
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
)

// TestSilentPeersLeaveFileDescriptors lowers the limit of the whole process, so it is not
// parallel.
func TestSilentPeersLeaveFileDescriptors(t *testing.T) {
	var before syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &before); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: 256, Max: before.Max}); err != nil {
		t.Fatal(err)
	}
	defer syscall.Setrlimit(syscall.RLIMIT_NOFILE, &before)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port := remote.NewServer(remote.ServerConfig{})
	served := make(chan error, 1)
	go func() { served <- port.Serve(l) }()
	defer func() {
		port.Close()
		<-served
	}()
	var last net.Conn
	for range 9 {
		if last, err = net.Dial("tcp", l.Addr().String()); err != nil {
			t.Fatal(err)
		}
		defer last.Close()
	}
	last.SetReadDeadline(time.Now().Add(8 * time.Second)) // before the handshake times out
	if _, err := last.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("the ninth silent connection was not closed: %v", err)
	}
}
