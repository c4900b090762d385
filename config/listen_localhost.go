package config

import (
	"context"
	"errors"
	"net"
	"sync"
	"syscall"
)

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
		// Going on without ::1 would send some clients to another server.
		if err = errors.Join(err, v4.Close()); port != 0 || attempt == maxAttempts {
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
