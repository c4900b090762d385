package door

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"time"
)

// maxEarlyInput limits what is buffered before both sides are connected.
const maxEarlyInput = 4 << 10

// serve waits for a leader and relays a client to it until their connection ends. In ZEO the server
// sends first, so until it has, a failed attempt is invisible to the client and can be repeated
// with another server. With TLS the client sends first, which ties it to one server.
func (d *proxy) serve(ctx context.Context, client net.Conn) {
	defer client.Close()
	c := readEarlyInput(client)
	defer c.stop()
	for {
		l, changed := d.currentLeader()
		var retry <-chan time.Time
		if l != nil && l.gateway != nil {
			l.gateway.ServeConn(c.rewind())
			return
		}
		if l != nil {
			if d.relay(ctx, c, l) {
				return
			}
			retry = time.After(retryInterval)
		}
		select {
		case <-changed:
		case <-retry:
		case <-c.done: // the client has disconnected
			return
		case <-ctx.Done():
			return
		}
	}
}

// relay connects a client to l until either side closes or the proxy disconnects the client. It returns
// false if the client can still be relayed to another server.
func (d *proxy) relay(ctx context.Context, c *earlyInput, l *leader) bool {
	dialing, cancel := context.WithTimeout(l.lost, responseTimeout)
	server, err := d.dial(dialing, network(l.clients.server), l.clients.server)
	cancel()
	if err != nil {
		return false
	}
	defer server.Close()
	closing := context.AfterFunc(l.lost, func() { server.Close() })
	defer closing()
	s := readEarlyInput(server)
	defer s.stop()
	select {
	case <-s.active:
		if data, _ := s.stop(); len(data) == 0 {
			return false
		}
	case <-c.active:
	}
	closed, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	t := &tunnel{client: c.nc, server: server, cancel: cancel}
	if !closing() || !l.clients.add(l.lost, t) {
		return false // nothing has been relayed
	}
	defer l.clients.remove(t)
	var directions, ending sync.WaitGroup
	ending.Go(func() {
		select {
		case <-closed.Done():
		case <-ctx.Done():
			d.stopTunnel(closed, t)
		}
		t.hangUp()
	})
	directions.Go(func() { t.relayReplies(s) })
	t.relayCalls(c)
	directions.Wait()
	t.close()
	ending.Wait()
	return true
}

// earlyInput buffers the input of one side, and detects its disconnect, while the other side is not
// connected yet.
type earlyInput struct {
	nc      net.Conn
	reading sync.WaitGroup
	active  chan struct{} // closed at the first data or error
	done    chan struct{} // closed when reading has stopped; the fields below are then valid
	data    []byte
	err     error
}

func readEarlyInput(nc net.Conn) *earlyInput {
	e := &earlyInput{nc: nc, active: make(chan struct{}), done: make(chan struct{})}
	e.reading.Go(func() {
		defer close(e.done)
		first := sync.OnceFunc(func() { close(e.active) })
		defer first()
		buf := make([]byte, maxEarlyInput)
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

// stop stops reading. It returns the buffered data and the read error, if any.
func (e *earlyInput) stop() ([]byte, error) {
	deadlineErr := e.nc.SetReadDeadline(time.Unix(1, 0))
	e.reading.Wait()
	if e.err != nil && !errors.Is(e.err, os.ErrDeadlineExceeded) {
		return e.data, e.err
	}
	return e.data, errors.Join(deadlineErr, e.nc.SetReadDeadline(time.Time{}))
}

// rewind stops reading, and returns a connection that begins with the buffered data. Monitoring
// tools send their query without waiting for the handshake.
func (e *earlyInput) rewind() net.Conn {
	data, _ := e.stop() // the next read fails too
	if len(data) == 0 {
		return e.nc
	}
	return rewoundConn{e.nc, io.MultiReader(bytes.NewReader(data), e.nc)}
}

type rewoundConn struct {
	net.Conn
	input io.Reader
}

func (c rewoundConn) Read(p []byte) (int, error) { return c.input.Read(p) }
