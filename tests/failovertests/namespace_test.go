//go:build interop && linux

package failovertests

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

const threadNamespace = "/proc/thread-self/ns/net"

// namespace is a network namespace whose only link is a TUN device.
type namespace struct {
	handle, tun *os.File
}

func newNamespace(ip netip.Addr) (*namespace, error) {
	ns := new(namespace)
	err := onThread(func() (err error) {
		if err = unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return err
		}
		if ns.handle, err = os.Open(threadNamespace); err != nil {
			return err
		}
		if ns.tun, err = openTUN("eth0"); err != nil {
			return err
		}
		return run("sh", "-ec", "ip link set lo up; ip address add $0/24 dev eth0; ip link set eth0 up", ip.String())
	})
	if err != nil {
		return nil, errors.Join(err, ns.close())
	}
	return ns, nil
}

func openTUN(name string) (*os.File, error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open /dev/net/tun: %w", err)
	}
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), name), nil
}

// onThread calls f on a locked thread, and then restores the thread's network namespace. The thread
// must not exit instead, because that would kill the hosts that it has started.
func onThread(f func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	original, err := os.Open(threadNamespace)
	if err != nil {
		return err
	}
	defer original.Close()
	return errors.Join(f(), unix.Setns(int(original.Fd()), unix.CLONE_NEWNET))
}

// do calls f. The sockets and processes that f creates belong to the namespace.
func (ns *namespace) do(f func() error) error {
	return onThread(func() error {
		raw, err := ns.handle.SyscallConn()
		if err != nil {
			return err
		}
		closed := raw.Control(func(fd uintptr) { err = unix.Setns(int(fd), unix.CLONE_NEWNET) })
		if err = errors.Join(closed, err); err != nil {
			return err
		}
		return f()
	})
}

// dialer returns a function that connects from the namespace to a numeric address.
func (ns *namespace) dialer(d net.Dialer) func(context.Context, string, string) (net.Conn, error) {
	return func(ctx context.Context, network, address string) (conn net.Conn, err error) {
		err = ns.do(func() error {
			conn, err = d.DialContext(ctx, network, address)
			return err
		})
		return conn, err
	}
}

func (ns *namespace) close() error {
	return errors.Join(ns.tun.Close(), ns.handle.Close())
}
