package admin_test

import (
	"errors"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
)

// TestIdleConnectionsLeaveFileDescriptors lowers the limit of the whole process, so it is not
// parallel.
func TestIdleConnectionsLeaveFileDescriptors(t *testing.T) {
	address := serveNamed(t, "m", "b", admin.Config{})
	var before syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &before); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: 256, Max: before.Max}); err != nil {
		t.Fatal(err)
	}
	defer syscall.Setrlimit(syscall.RLIMIT_NOFILE, &before)
	var idle []net.Conn
	for range 40 {
		c, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		idle = append(idle, c)
	}
	if _, err := (&admin.Client{URL: address}).Status(t.Context()); err != nil {
		t.Errorf("status: %v", err)
	}
	for _, c := range idle[:len(idle)-16] {
		c.SetReadDeadline(time.Now().Add(5 * time.Second)) // before the server's own timeout
		if _, err := c.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("more than 16 idle connections stay open: %v", err)
		}
	}
}
