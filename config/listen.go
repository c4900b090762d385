package config

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/netio"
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
		AllowPython2:             s.AllowPython2Data,
		EarlyVotes:               s.EarlyVotes,
	}
}

// Listen opens a listener for each of Addresses, with TLS if there is an <ssl> section. On error, no
// listener is left open. The caller must close the listeners. A stale Unix socket is replaced; a socket
// that is in use is an error.
func (s Server) Listen(ctx context.Context) ([]net.Listener, error) {
	var secure *tls.Config
	if s.TLS != nil {
		var err error
		if secure, err = s.TLS.config(true); err != nil {
			return nil, fmt.Errorf("ssl: %w", err)
		}
	}
	var all []net.Listener
	for _, a := range s.Addresses {
		l, err := a.Listen(ctx)
		if err != nil {
			for _, l := range all {
				err = errors.Join(err, l.Close())
			}
			return nil, err
		}
		if secure != nil {
			l = tls.NewListener(l, secure)
		}
		all = append(all, l)
	}
	return all, nil
}

// Listen listens on one address, without TLS. A Unix socket that a process left behind
// is replaced. The host "localhost" means both 127.0.0.1 and ::1.
func (a Address) Listen(ctx context.Context) (net.Listener, error) {
	return a.listen(ctx, net.ListenConfig{})
}

func (a Address) listen(ctx context.Context, lc net.ListenConfig) (net.Listener, error) {
	if a.Path == "" && a.Host == "localhost" {
		return listenLocalhost(ctx, lc, a.Port)
	}
	if a.Path != "" {
		if err := removeStale(ctx, a.Path); err != nil {
			return nil, fmt.Errorf("listen on %s: %w", a.Path, err)
		}
	}
	l, err := lc.Listen(ctx, a.Network(), a.String())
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
		return a.Address.Listen(ctx)
	}
	mode := a.Mode
	if mode == 0 {
		mode = 0o600
	}
	lc := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var err error
		return errors.Join(c.Control(func(fd uintptr) { err = syscall.Fchmod(int(fd), uint32(mode)) }), err)
	}}
	l, err := a.Address.listen(ctx, lc)
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(a.Address.Path, mode); err != nil { // what the umask took
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// removeStale removes a socket on which nobody listens.
func removeStale(ctx context.Context, path string) error {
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
		return err // such as no permission: somebody else's socket
	}
	return os.Remove(path)
}
