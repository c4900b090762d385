// Package netio accepts connections, and provides nonblocking socket I/O.
//
// Handing data to a writer goroutine costs more than writing it, but a goroutine with other work must
// not block on a peer that does not read. It can instead write what the socket accepts immediately, and
// leave only the rest to a goroutine that may block.
package netio

import (
	"io"
	"net"
	"os"
	"syscall"
)

// Direct writes to a connection without blocking. It must not be used concurrently with itself or
// with any other write to the connection.
type Direct struct {
	raw  syscall.RawConn
	call func(fd uintptr) bool // d.write, bound once to avoid an allocation
	b    []byte
	n    int
	err  error
}

// New returns a Direct for nc, or nil if the platform or the connection does not support it, as for
// TLS and pipes.
func New(nc net.Conn) *Direct {
	raw := rawOf(nc)
	if raw == nil {
		return nil
	}
	d := &Direct{raw: raw}
	d.call = d.write
	return d
}

// rawOf returns nil for a connection without a descriptor of its own.
func rawOf(nc net.Conn) syscall.RawConn {
	switch nc.(type) {
	case *net.TCPConn, *net.UnixConn:
	default:
		return nil
	}
	raw, err := nc.(syscall.Conn).SyscallConn()
	if err != nil || !supported {
		return nil
	}
	return raw
}

// TryWrite writes as much of b as the socket accepts immediately, and returns the number of bytes.
// An expired write deadline is an error, so code that sets one must clear it.
func (d *Direct) TryWrite(b []byte) (int, error) {
	d.b, d.n, d.err = b, 0, nil
	err := d.raw.Write(d.call)
	d.b = nil
	if err == nil {
		err = d.err
	}
	return d.n, err
}

// write is the callback for RawConn.Write. It always returns true, so that it never waits.
func (d *Direct) write(fd uintptr) bool {
	for d.n < len(d.b) {
		n, err := write(fd, d.b[d.n:])
		if err == nil && n > 0 {
			d.n += n
			continue
		}
		if full, again := classify(err); again {
			continue
		} else if err != nil && !full {
			d.err = err
		}
		return true
	}
	return true
}

type reader struct {
	raw  syscall.RawConn
	call func(fd uintptr) bool // r.read, bound once to avoid an allocation
	b    []byte
	n    int
	err  error
}

// Reader returns a cheaper equivalent of nc.Read, which is not safe for concurrent use. For TLS and
// pipes it returns nc.
func Reader(nc net.Conn) io.Reader {
	raw := rawOf(nc)
	if raw == nil {
		return nc
	}
	r := &reader{raw: raw}
	r.call = r.read
	return r
}

func (r *reader) Read(b []byte) (int, error) {
	if len(b) == 0 {
		return 0, nil
	}
	r.b, r.n, r.err = b, 0, nil
	err := r.raw.Read(r.call)
	r.b = nil
	switch {
	case err != nil:
		return 0, err
	case r.err != nil:
		return 0, os.NewSyscallError("read", r.err)
	case r.n == 0:
		return 0, io.EOF
	}
	return r.n, nil
}

// read is the callback for RawConn.Read. It returns false to wait for data.
func (r *reader) read(fd uintptr) bool {
	for {
		n, err := read(fd, r.b)
		none, again := classify(err)
		if again {
			continue
		}
		if !none {
			r.n, r.err = n, err
		}
		return !none
	}
}
