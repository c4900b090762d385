package config_test

import (
	"errors"
	"net"
	"strconv"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
)

func TestLocalhostListensOnBothLoopbackAddresses(t *testing.T) {
	t.Parallel()
	hosts := []string{"127.0.0.1"} // enough on a machine without IPv6
	if other, err := net.Listen("tcp", "[::1]:0"); err == nil {
		defer other.Close()
		hosts = append(hosts, "::1")
		taken := config.Address{Host: "localhost", Port: other.Addr().(*net.TCPAddr).Port}
		if _, err := taken.Listen(t.Context()); !errors.Is(err, syscall.EADDRINUSE) {
			t.Errorf("another server has the port on ::1: %v", err)
		}
	}
	l, err := config.Address{Host: "localhost"}.Listen(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, host := range hosts {
		client, err := net.Dial("tcp", net.JoinHostPort(host, strconv.Itoa(l.Addr().(*net.TCPAddr).Port)))
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		conn, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
	}
	if err := l.Close(); err != nil {
		t.Error(err)
	}
	if _, err := l.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Accept after Close: %v", err)
	}
}
