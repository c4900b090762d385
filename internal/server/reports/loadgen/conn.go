package loadgen

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// conn is the connection of one client. It is not safe for concurrent use.
type conn struct {
	net      net.Conn
	in       []byte // in[from:to] is unprocessed input
	from, to int
	decoder  zeowire.Decoder
	out      zeowire.Writer
	calls    int64 // the last call id

	tally
}

const (
	// buffer is the size of one read.
	buffer = 16 << 10
	// maxBuffer limits the memory that a server can make the client use.
	maxBuffer = 64 << 20
	// frameHeader is the size of the length prefix.
	frameHeader = 4
	// maxConcurrentDials stays within what servers accept at once. More would wait in the listen
	// queue.
	maxConcurrentDials = 16
)

// connect opens n connections and calls ready for each.
func connect(ctx context.Context, target Target, n int, ready func(i int, c *conn) error) ([]*conn, error) {
	conns := make([]*conn, n)
	group, dialing := errgroup.WithContext(ctx)
	group.SetLimit(maxConcurrentDials)
	for i := range conns {
		group.Go(func() error {
			c, err := dial(dialing, target)
			if err == nil {
				conns[i] = c
				err = c.at(target, ready(i, c))
			}
			if err != nil && n > 1 {
				return fmt.Errorf("client %d of %d: %w", i+1, n, err)
			}
			return err
		})
	}
	if err := group.Wait(); err != nil {
		closeAll(conns)
		return nil, err
	}
	return conns, nil
}

func closeAll(conns []*conn) {
	for _, c := range conns {
		if c != nil {
			c.close()
		}
	}
}

// dial connects and registers. The deadline stays in effect until the caller replaces it with
// until.
func dial(ctx context.Context, target Target) (*conn, error) {
	network := "tcp"
	if strings.Contains(target.Address, "/") {
		network = "unix"
	}
	d := net.Dialer{Timeout: target.timeout()}
	nc, err := d.DialContext(ctx, network, target.Address)
	if err != nil {
		return nil, err
	}
	c := &conn{net: nc, in: make([]byte, buffer)}
	defer context.AfterFunc(ctx, c.close)()
	if err := c.register(target, time.Now().Add(target.timeout())); err != nil {
		c.close()
		if target.Encoding == 0 && zeowire.NeedsPython2(err) {
			target.Encoding = zeowire.Pickle2
			return dial(ctx, target)
		}
		return nil, c.at(target, cmp.Or(ctx.Err(), err)) // a cancellation closes the connection
	}
	return c, nil
}

func (c *conn) register(target Target, until time.Time) error {
	if err := c.setDeadline(until); err != nil {
		return err
	}
	body, err := c.next()
	if err != nil {
		return err
	}
	encoding, err := zeowire.ParseAnnouncement(body)
	if err != nil {
		return err
	}
	if target.Encoding != 0 {
		encoding = target.Encoding
	}
	c.decoder.Encoding, c.out.Encoding = encoding, encoding
	if err := c.out.Raw(encoding.Handshake()); err != nil {
		return err
	}
	_, err = c.call(zeowire.Register, zeowire.Text(target.Storage), zeowire.Bool(false))
	return err
}

func (c *conn) close() { c.net.Close() }

// setDeadline sets the deadline for subsequent calls.
func (c *conn) setDeadline(t time.Time) error { return c.net.SetDeadline(t) }

// at adds the server's address to an error.
func (c *conn) at(target Target, err error) error {
	if errors.Is(err, os.ErrDeadlineExceeded) {
		err = &SilentError{For: target.timeout()}
	}
	if err != nil {
		err = fmt.Errorf("%s: %w", target.Address, err)
	}
	return err
}

// SilentError reports that a server accepted a connection but does not respond.
type SilentError struct{ For time.Duration }

func (e *SilentError) Error() string { return fmt.Sprintf("no reply within %v", e.For) }

// flush sends the buffered requests.
func (c *conn) flush() error {
	_, err := c.net.Write(c.out.Bytes())
	c.out.Reset()
	return err
}

// call sends the buffered requests and a call, and waits for its reply, which is valid until the
// next one is read.
func (c *conn) call(name string, args ...zeowire.Value) (zeowire.Value, error) {
	id, err := c.request(name, args...)
	if err == nil {
		err = c.flush()
	}
	for err == nil {
		var body []byte
		if body, err = c.next(); err != nil {
			break
		}
		if name == zeowire.Register && c.out.Encoding != zeowire.Pickle2 && zeowire.FromPython2(c.out.Encoding, body) {
			return zeowire.Value{}, zeowire.ErrPython2
		}
		got, v, answers, failed := c.reply(body)
		if failed == nil && answers && got != id {
			failed = fmt.Errorf("reply %v, want %v", got, id)
		}
		if answers || failed != nil {
			return v, wrap(name, failed)
		}
	}
	return zeowire.Value{}, wrap(name, err)
}

func wrap(name string, err error) error {
	if err != nil {
		err = fmt.Errorf("%s: %w", name, err)
	}
	return err
}

// request buffers a call with a new id.
func (c *conn) request(name string, args ...zeowire.Value) (zeowire.ID, error) {
	c.calls++
	id := zeowire.IntID(c.calls)
	if name == zeowire.Register {
		id = zeowire.IntID(zeowire.AdaptiveID)
	}
	return id, c.out.Message(zeowire.Call(id, name, args...))
}

// next waits for the next frame and returns its body.
func (c *conn) next() ([]byte, error) {
	for {
		if body, ok := c.frame(); ok {
			return body, nil
		}
		if err := c.read(); err != nil {
			return nil, err
		}
	}
}

// read waits for input.
func (c *conn) read() error {
	free, err := c.freeSpace()
	if err != nil {
		return err
	}
	n, err := c.net.Read(free)
	c.to += n
	return err
}

// freeSpace returns the free part of the input buffer.
func (c *conn) freeSpace() ([]byte, error) {
	c.to = copy(c.in, c.in[c.from:c.to])
	c.from = 0
	if c.to == len(c.in) {
		if len(c.in) >= maxBuffer {
			return nil, fmt.Errorf("message exceeds %d bytes", maxBuffer)
		}
		c.in = append(c.in, make([]byte, len(c.in))...)
	}
	return c.in[c.to:], nil
}

// frame returns the body of the next frame if it is complete.
func (c *conn) frame() ([]byte, bool) {
	in := c.in[c.from:c.to]
	if len(in) < frameHeader {
		return nil, false
	}
	end := frameHeader + int64(binary.BigEndian.Uint32(in))
	if int64(len(in)) < end {
		return nil, false
	}
	c.from += int(end)
	return in[frameHeader:end], true
}

// nameWithin is the prefix of a message that contains its method name. The data of a record starts
// later.
const nameWithin = 48

// reply decodes a message if it is the reply to a call.
func (c *conn) reply(body []byte) (id zeowire.ID, v zeowire.Value, answers bool, err error) {
	if bytes.Contains(body[:min(len(body), nameWithin)], []byte(zeowire.InvalidateTransaction)) {
		return id, v, false, nil // with many clients, most messages are invalidations
	}
	m, err := c.decoder.Message(body)
	if err != nil {
		return id, v, false, err
	}
	if e, failed := m.Exception(); failed {
		return m.ID, v, true, e
	}
	return m.ID, m.Args, m.IsReply(), nil
}
