package door

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"time"
)

const (
	// halfCloseTimeout is how long one side may go on when the other one has ended.
	halfCloseTimeout = 10 * time.Second
	// maxReadAhead is how much a client may say before there is a server.
	maxReadAhead = 4 << 10
)

// serve brings a client to the server that leads, waits for that one if need be, and stays until
// their connection has ended. Until the server has said anything the client knows nothing of it,
// and is brought to another one if that fails: in ZEO the server speaks first. With TLS the client
// does, and what it says is for one server alone.
func (d *proxy) serve(ctx context.Context, client net.Conn) {
	defer client.Close()
	c := startReadAhead(client)
	defer c.stop()
	for {
		l, changed := d.currentLeader()
		var retry <-chan time.Time
		if l != nil {
			if d.relay(c, l) {
				return
			}
			retry = time.After(retryInterval)
		}
		select {
		case <-changed:
		case <-retry:
		case <-c.done: // it has gone
			return
		case <-ctx.Done():
			return
		}
	}
}

// relay connects a client with a server until one of them ends, or the server is lost. False means
// that the client can be brought to another one.
func (d *proxy) relay(c *readAhead, l *leader) bool {
	dialing, cancel := context.WithTimeout(l.lost, responseTimeout)
	server, err := d.dial(dialing, network(l.server), l.server)
	cancel()
	if err != nil {
		return false
	}
	defer server.Close()
	closing := context.AfterFunc(l.lost, func() { server.Close() })
	defer closing()
	s := startReadAhead(server)
	defer s.stop()
	select {
	case <-s.active:
		if data, _ := s.stop(); len(data) == 0 {
			return false
		}
	case <-c.active:
	}
	both := context.AfterFunc(l.lost, func() { c.nc.Close() })
	defer both()
	var back sync.WaitGroup
	back.Go(func() { pipe(s, c.nc) })
	pipe(c, server)
	back.Wait()
	return true
}

// pipe copies what one side says to the other one until it ends. On Linux the system does it
// without this process, and what a slow reader leaves waits in the system's buffers, which are
// bounded.
func pipe(from *readAhead, to net.Conn) {
	data, err := from.stop()
	if len(data) > 0 {
		if _, failed := to.Write(data); failed != nil {
			err = failed
		}
	}
	if err == nil {
		_, err = io.Copy(to, from.nc)
	}
	half, ok := to.(interface{ CloseWrite() error })
	if err != nil && !errors.Is(err, io.EOF) || !ok || half.CloseWrite() != nil {
		from.nc.Close()
		to.Close()
		return
	}
	end := time.Now().Add(halfCloseTimeout)
	if errors.Join(from.nc.SetDeadline(end), to.SetDeadline(end)) != nil {
		to.Close()
	}
}

// readAhead reads what one side says while the other one is not there yet, and whether it goes.
type readAhead struct {
	nc      net.Conn
	reading sync.WaitGroup
	active  chan struct{} // closed when it has said something, or ended
	done    chan struct{} // closed when nothing more is read; then the fields below are valid
	data    []byte
	err     error
}

func startReadAhead(nc net.Conn) *readAhead {
	e := &readAhead{nc: nc, active: make(chan struct{}), done: make(chan struct{})}
	e.reading.Go(func() {
		defer close(e.done)
		first := sync.OnceFunc(func() { close(e.active) })
		defer first()
		buf := make([]byte, maxReadAhead)
		for e.err == nil && len(e.data) < len(buf) {
			n, err := nc.Read(buf[len(e.data):])
			e.data, e.err = buf[:len(e.data)+n], err
			if n > 0 {
				first()
			}
		}
	})
	return e
}

// stop ends the reading and returns what was said, and why there will be nothing more, if so.
func (e *readAhead) stop() ([]byte, error) {
	deadlineErr := e.nc.SetReadDeadline(time.Unix(1, 0))
	e.reading.Wait()
	if e.err != nil && !errors.Is(e.err, os.ErrDeadlineExceeded) {
		return e.data, e.err
	}
	return e.data, errors.Join(deadlineErr, e.nc.SetReadDeadline(time.Time{}))
}
