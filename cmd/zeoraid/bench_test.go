package main

import (
	"fmt"
	"net"
	"os"
	"strings"
	"testing"
)

// closingPort returns a local port that closes connections without responding.
func closingPort(t *testing.T) (port string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			c.Close()
		}
	}()
	_, port, err = net.SplitHostPort(l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	return port
}

func TestBenchExplainsInvalidArguments(t *testing.T) {
	t.Parallel()
	port := closingPort(t)
	for _, args := range [][]string{
		{}, {"-rounds", "0", "x:1"}, {"-time", "0s", "x:1"}, {"127.0.0.1:" + port}, {"a", "b", "c"},
		{"-clients", "1,x", "x:1"}, {"-clients", "0", "x:1"}, {"-clients", "1", "-work", "loads", "x:1"}, {"-work", "load", "x:1"},
		{"-idle", "-1", "x:1"}, {"-pid", "-1", "x:1"}, {"-peer-pid", fmt.Sprint(os.Getpid()), "x:1"},
	} {
		if status, _, errs := runContext(t.Context(), append([]string{"bench"}, args...)...); status != exitUnknown || errs == "" {
			t.Errorf("%q: exit status %d: %s", args, status, errs)
		}
	}
	for _, address := range []string{port, "localhost:" + port} { // flags may follow the address
		status, _, errs := runContext(t.Context(), "bench", address, "-time", "10ms")
		if status != exitUnknown || !strings.Contains(errs, ":"+port+": ") || !strings.Contains(errs, "hint: ADDRESS is the server's ZEO address") {
			t.Errorf("%s: exit status %d: %s", address, status, errs)
		}
	}
}
