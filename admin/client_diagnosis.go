package admin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/plaintext"
	"github.com/zeoraid/raidstorage/internal/zeowire"
)

// maxPrefix is how much of an answer tells who gave it.
const maxPrefix = 16

// greetingTimeout is how long somebody who speaks first may take.
const greetingTimeout = time.Second

// sniffer dials, and remembers how the answer began, so that a Client can say what answered
// in a control's place.
type sniffer struct {
	socket string // to dial instead, if not ""

	mu     sync.Mutex // guards the fields below
	prefix []byte
	redial func(context.Context) (net.Conn, error) // dials again what was reached
}

func (e *sniffer) dial(ctx context.Context, network, address string) (net.Conn, error) {
	if e.socket != "" {
		network, address = "unix", e.socket
	}
	d := net.Dialer{Timeout: 30 * time.Second}
	conn, err := d.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.redial = func(ctx context.Context) (net.Conn, error) { return d.DialContext(ctx, network, address) }
	return &sniffedConn{Conn: conn, sniffer: e, requested: make(chan struct{})}, nil
}

// responsePrefix returns how the answer began. Where there was none, who is there may speak first
// and have hung up on the request: then it listens without one.
func (e *sniffer) responsePrefix(ctx context.Context) []byte {
	e.mu.Lock()
	prefix, reached := e.prefix, e.redial
	e.mu.Unlock()
	if len(prefix) > 0 || reached == nil {
		return prefix
	}
	ctx, cancel := context.WithTimeout(ctx, greetingTimeout)
	defer cancel()
	conn, err := reached(ctx)
	if err != nil {
		return nil
	}
	defer conn.Close()
	conn.SetReadDeadline(time.Now().Add(greetingTimeout))
	prefix = make([]byte, 6) // a ZEO server's announcement
	n, _ := io.ReadFull(conn, prefix)
	return prefix[:n]
}

// sniffedConn gives nothing to read before the request: an answer that comes by itself, as
// a ZEO server's, net/http would write to the log.
type sniffedConn struct {
	net.Conn
	sniffer   *sniffer
	once      sync.Once
	requested chan struct{} // closed by the first Write, or Close
}

func (c *sniffedConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.once.Do(func() { close(c.requested) })
	return n, err
}

func (c *sniffedConn) Close() error {
	c.once.Do(func() { close(c.requested) })
	return c.Conn.Close()
}

func (c *sniffedConn) Read(b []byte) (int, error) {
	<-c.requested
	n, err := c.Conn.Read(b)
	c.sniffer.mu.Lock()
	defer c.sniffer.mu.Unlock()
	if usage := maxPrefix - len(c.sniffer.prefix); usage > 0 {
		c.sniffer.prefix = append(c.sniffer.prefix, b[:min(n, usage)]...)
	}
	return n, err
}

// wrongServerError says that somebody answered who is no Server.
type wrongServerError struct{ server string }

func (e *wrongServerError) Error() string {
	return "the address belongs to " + e.server + ", not to a zeoraid admin API"
}

// describeWebServer says what is known of a web server that is no Server.
func describeWebServer(r *http.Response) string {
	text := r.Status
	if name := r.Header.Get("Server"); name != "" {
		text = fmt.Sprintf("%.60s, %s", name, text)
	}
	return "another web server (" + plaintext.Line(text) + ")"
}

// Hints of an UnreachableError.
const (
	hintNotRunning   = "check that zeoraid serve is running; pass the admin address from its \"ready\" line to -admin"
	hintWrongAddress = "the admin API has a separate address; pass the admin address from the \"ready\" line of zeoraid serve to -admin"
)

// explain says why a Client got no answer, and what can be done.
func (e *sniffer) explain(ctx context.Context, base string, at target, err error) error {
	u := &UnreachableError{URL: base, Err: err}
	failure, refused := errors.AsType[*Failure](err)
	var first []byte
	if !refused && !isA[*wrongServerError](err) && !errors.Is(err, errTimeout) {
		first = e.responsePrefix(ctx)
	}
	switch {
	case refused:
		u.Hint = failure.Hint
	case isZEO(first):
		u.Err, u.Hint = &wrongServerError{"a ZEO server"}, hintWrongAddress
	case bytes.HasPrefix(first, []byte{0x15, 3}): // an alert
		u.Err, u.Hint = &wrongServerError{"a TLS server"}, hintWrongAddress
	case isA[*wrongServerError](err):
		u.Hint = hintWrongAddress
	case len(first) > 0 && !bytes.HasPrefix(first, []byte("HTTP/")):
		u.Err, u.Hint = &wrongServerError{"a non-HTTP server"}, hintWrongAddress
	case at.socket != "" && errors.Is(err, fs.ErrNotExist):
		u.Hint = "the socket does not exist: " + hintNotRunning
	case at.socket != "" && errors.Is(err, fs.ErrPermission):
		u.Hint = "the socket is accessible only to the user who runs the server: run this command as that user"
	case isA[*net.DNSError](err):
		u.Hint = "the host name cannot be resolved; " + targetHint
	default:
		u.Hint = hintNotRunning
	}
	return u
}

// isZEO tells whether an answer begins as a ZEO server's: with its version, in a frame.
func isZEO(first []byte) bool {
	if len(first) < 6 || !bytes.HasPrefix(first, []byte{0, 0, 0}) || int(first[3]) > zeowire.MaxHandshake {
		return false
	}
	return first[4] == byte(zeowire.Pickle) || first[4] == byte(zeowire.Msgpack)
}
