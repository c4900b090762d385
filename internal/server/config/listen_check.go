package config

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
)

// errBound stops [net.ListenConfig.Listen] after the address has been bound.
var errBound = errors.New("the address is free")

// CheckAddresses returns the error that [Server.Listen] would return for the addresses of a standalone server.
// It does not listen, because a script that waits for the port would take that for the start.
func CheckAddresses(ctx context.Context, s Server) error {
	for _, a := range s.Addresses {
		if err := a.checkFree(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (a Address) checkFree(ctx context.Context) error {
	switch {
	case a.Path != "":
		err := removeStaleSocket(ctx, a.Path)
		if err == nil && !a.isAbstract() {
			err = checkAccess(filepath.Dir(a.Path), accessWrite|accessSearch)
		}
		if err != nil {
			return fmt.Errorf("listen on %s: %w", a.Path, err)
		}
		return nil
	case a.Host == "localhost": // see listenLocalhost
		v4 := Address{Host: "127.0.0.1", Port: a.Port}.checkFree(ctx)
		v6 := Address{Host: "::1", Port: a.Port}.checkFree(ctx)
		if noSuchAddress(v4) || v4 == nil && errors.Is(v6, syscall.EADDRINUSE) {
			return v6
		}
		return v4
	}
	if _, err := a.listen(ctx, net.ListenConfig{Control: bindOnly}); !errors.Is(err, errBound) {
		return err
	}
	return nil
}

// bindOnly binds a socket, and returns errBound if it can.
func bindOnly(network, address string, c syscall.RawConn) error {
	host, portText, _ := net.SplitHostPort(address) // package net has formatted it
	port, _ := strconv.Atoi(portText)
	ip, _ := netip.ParseAddr(host) // an empty host gives the wildcard
	if ip.Zone() != "" {           // left to the real listener
		return errBound
	}
	bytes := ip.As16()
	var to syscall.Sockaddr = &syscall.SockaddrInet6{Port: port, Addr: bytes}
	if network == "tcp4" {
		to = &syscall.SockaddrInet4{Port: port, Addr: [4]byte(bytes[12:])}
	}
	result := errBound
	err := c.Control(func(fd uintptr) {
		if err := syscall.Bind(int(fd), to); err != nil {
			result = os.NewSyscallError("bind", err)
		}
	})
	if err != nil {
		return err
	}
	return result
}
