package config

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/access/hostkey"
	"github.com/zeoraid/raidstorage/internal/server/setup/hostaddr"
	"github.com/zeoraid/raidstorage/internal/zeo/netio"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// ZEO returns the settings for zeoserver.New. The caller adds Storages,
// TempDirs and Logger.
func (s Server) ZEO() zeoserver.Config {
	return zeoserver.Config{
		ReadOnly:                 s.ReadOnly,
		InvalidationQueueSize:    s.InvalidationQueueSize,
		InvalidationAge:          s.InvalidationAge,
		TransactionTimeout:       s.TransactionTimeout,
		ClientConflictResolution: s.ClientConflictResolution,
		Msgpack:                  s.Msgpack,
		MaxFrameBytes:            s.MaxMessageBytes,
		MaxConnections:           s.MaxConnections,
		MemoryBytes:              s.ClientMemoryBytes,
		RefuseReadOnlyPack:       s.RefuseReadOnlyPack,
		DisableReadAhead:         s.DisableReadAhead,
		AllowPython2:             s.AllowPython2Data,
	}
}

// Listen opens a listener for each of Addresses, with TLS if that is configured. On error, no
// listener is left open. The caller must close the listeners. A stale Unix socket is replaced; a socket
// that is in use is an error.
func (s Server) Listen(ctx context.Context) ([]net.Listener, error) {
	var tlsConfig *tls.Config
	var err error
	if s.TLS != nil {
		if tlsConfig, err = s.TLS.config(true); err != nil {
			return nil, fmt.Errorf("ssl: %w", err)
		}
	} else if s.ClientCertificates {
		if tlsConfig, err = hostkey.Secrets(s.Secrets).TLS(hostkey.Client, hostkey.Limited); err != nil {
			return nil, fmt.Errorf("%s: %w", clientCertificatesKey, err)
		}
	}
	var all []net.Listener
	for _, a := range s.Addresses {
		l, err := a.listenLimited(ctx, s.OwnAddressIn)
		if err != nil {
			for _, l := range all {
				err = errors.Join(err, l.Close())
			}
			return nil, err
		}
		if tlsConfig != nil {
			l = tls.NewListener(l, tlsConfig)
		}
		all = append(all, l)
	}
	return all, nil
}

// anyIPv4 is the host that stands for all IPv4 addresses of the machine.
const anyIPv4 = "0.0.0.0"

// Listen listens on one address, without TLS. A Unix socket that a process left behind
// is replaced. The host "localhost" means both 127.0.0.1 and ::1. The host "0.0.0.0" means only IPv4,
// as in runzeo, whereas "::" and an empty host mean IPv4 and, if the machine has it, IPv6.
func (a Address) Listen(ctx context.Context) (net.Listener, error) {
	return a.listen(ctx, net.ListenConfig{})
}

func (a Address) listen(ctx context.Context, lc net.ListenConfig) (net.Listener, error) {
	if a.Path == "" && a.Host == "localhost" {
		return listenLocalhost(ctx, lc, a.Port)
	}
	if a.Path != "" {
		if err := removeStaleSocket(ctx, a.Path); err != nil {
			return nil, fmt.Errorf("listen on %s: %w", a.Path, err)
		}
	}
	a.Host = hostaddr.From(ctx).ListenHost(a.Host)
	network := a.Network()
	if a.Path == "" && a.Host == anyIPv4 {
		network = "tcp4" // "tcp" would include IPv6
	}
	l, err := lc.Listen(ctx, network, a.String())
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return nil, fmt.Errorf("%w; to find the process that uses it, run: ss -ltnp sport = :%d", err, a.Port)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return nil, fmt.Errorf("%w; this machine has no such address; to list its addresses, run: ip address", err)
	case errors.Is(err, syscall.EACCES) && a.Path == "":
		return nil, fmt.Errorf("%w; ports below 1024 require root or CAP_NET_BIND_SERVICE", err)
	case err != nil:
		return nil, err
	}
	return netio.CloseFirst(l), nil
}

// Listen listens on Address. A Unix socket is restricted to Mode from its creation, because anyone who can
// reach the admin API can disable backends.
func (a Admin) Listen(ctx context.Context) (net.Listener, error) {
	if a.Address.Path == "" {
		return a.Address.listenLimited(ctx, a.OwnAddressIn)
	}
	mode := cmp.Or(a.Mode, 0o600)
	lc := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var err error
		return errors.Join(c.Control(func(fd uintptr) { err = syscall.Fchmod(int(fd), uint32(mode)) }), err)
	}}
	l, err := a.Address.listen(ctx, lc)
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(a.Address.Path, mode); err != nil { // restore the bits that the umask has cleared
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// removeStaleSocket removes a Unix socket that no process listens on.
func removeStaleSocket(ctx context.Context, path string) error {
	info, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case info.Mode().Type() != fs.ModeSocket:
		return errors.New("the file exists and is not a socket")
	}
	d := net.Dialer{Timeout: 5 * time.Second}
	conn, err := d.DialContext(ctx, "unix", path)
	if err == nil {
		return errors.Join(errors.New("address already in use"), conn.Close())
	}
	if !errors.Is(err, syscall.ECONNREFUSED) {
		return err // for example, the socket of another user
	}
	return os.Remove(path)
}

// listenLocalhost listens on the same port of 127.0.0.1 and ::1, as runzeo does: clients resolve "localhost" to
// either one, and net.Listen binds only the first. One of the two is enough where the machine lacks the other.
func listenLocalhost(ctx context.Context, lc net.ListenConfig, port int) (net.Listener, error) {
	const maxAttempts = 10 // to find a port that is free on both addresses, if any port will do
	for attempt := 1; ; attempt++ {
		v4, err := Address{Host: "127.0.0.1", Port: port}.listen(ctx, lc)
		if noSuchAddress(err) {
			return Address{Host: "::1", Port: port}.listen(ctx, lc)
		}
		if err != nil {
			return nil, err
		}
		v6, err := Address{Host: "::1", Port: v4.Addr().(*net.TCPAddr).Port}.listen(ctx, lc)
		switch {
		case err == nil:
			return mergeListeners(v4, v6), nil
		case !errors.Is(err, syscall.EADDRINUSE):
			return v4, nil // no IPv6 here, or it is forbidden
		}
		err = errors.Join(err, v4.Close())
		// Going on without ::1 would send some clients to another server.
		if port != 0 || attempt == maxAttempts {
			return nil, err
		}
	}
}

func noSuchAddress(err error) bool {
	return errors.Is(err, syscall.EADDRNOTAVAIL) || errors.Is(err, syscall.EAFNOSUPPORT)
}

// mergedListener accepts the connections of several listeners. Its address is that of the first.
type mergedListener struct {
	all      []net.Listener
	accepted chan accepted // unbuffered, so that each listener is at most one connection ahead
	closed   <-chan struct{}
	stop     context.CancelFunc
	running  sync.WaitGroup
}

type accepted struct {
	conn net.Conn
	err  error
}

func mergeListeners(all ...net.Listener) net.Listener {
	ctx, stop := context.WithCancel(context.Background())
	m := &mergedListener{all: all, accepted: make(chan accepted), closed: ctx.Done(), stop: stop}
	for _, l := range all {
		m.running.Go(func() { m.forward(l) })
	}
	return m
}

// forward passes on errors, too: the caller of Accept decides whether to retry, and when.
func (m *mergedListener) forward(l net.Listener) {
	for {
		conn, err := l.Accept()
		select {
		case m.accepted <- accepted{conn, err}:
		case <-m.closed:
			if err == nil {
				conn.Close() // it was never used
			}
			return
		}
	}
}

func (m *mergedListener) Accept() (net.Conn, error) {
	select {
	case a := <-m.accepted:
		return a.conn, a.err
	case <-m.closed:
		return nil, &net.OpError{Op: "accept", Net: "tcp", Addr: m.Addr(), Err: net.ErrClosed}
	}
}

func (m *mergedListener) Addr() net.Addr { return m.all[0].Addr() }

func (m *mergedListener) Close() (err error) {
	m.stop()
	for _, l := range m.all {
		err = errors.Join(err, l.Close())
	}
	m.running.Wait()
	return err
}
