//go:build long

package config_test

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
)

// A ZEO client that is accepted and then reset by a dying server does not retry that address.
func TestKilledServerRefusesReconnectingClients(t *testing.T) {
	const child = "RAIDSTORAGE_TEST_LISTENER"
	if os.Getenv(child) != "" {
		greetUntilKilled(t)
	}
	t.Parallel()
	for range 3 {
		server := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=2m")
		server.Env = append(os.Environ(), child+"=1")
		out, err := server.StdoutPipe()
		if err == nil {
			err = server.Start()
		}
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = server.Wait() }) // reports the kill
		var address string
		if _, err := fmt.Fscanln(bufio.NewReader(out), &address); err != nil {
			t.Fatal(err)
		}
		var last net.Conn
		for range 200 { // closing them takes the kernel long enough for a reconnection
			conn, err := net.Dial("tcp", address)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			if _, err := conn.Read(make([]byte, 1)); err != nil {
				t.Fatal(err)
			}
			last = conn
		}
		if err := server.Process.Kill(); err != nil {
			t.Fatal(err)
		}
		_, _ = last.Read(make([]byte, 1)) // returns when the connection is closed
		again, err := net.Dial("tcp", address)
		if err == nil {
			again.Close()
		}
		if !errors.Is(err, syscall.ECONNREFUSED) {
			t.Fatalf("reconnecting to the dying server: got %v, want a refusal", err)
		}
	}
}

func greetUntilKilled(t *testing.T) {
	// No other test listens on this address, so none can take over the port.
	all, err := config.Server{Addresses: []config.Address{{Host: "127.45.0.1"}}}.Listen(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	fmt.Println(all[0].Addr())
	for {
		conn, err := all[0].Accept()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		if _, err := conn.Write([]byte{0}); err != nil {
			t.Fatal(err)
		}
	}
}
