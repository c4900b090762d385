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

// maxHeard is how much of an answer tells who gave it.
const maxHeard = 16

// listenFor is how long somebody who speaks first may take.
const listenFor = time.Second

// ear dials, and remembers how the answer began, so that a Client can say what answered
// in a control's place.
type ear struct {
	socket string // to dial instead, if not ""

	mu      sync.Mutex // guards the fields below
	heard   []byte
	reached func(context.Context) (net.Conn, error) // dials again what was reached
}

func (e *ear) dial(ctx context.Context, network, address string) (net.Conn, error) {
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
	e.reached = func(ctx context.Context) (net.Conn, error) { return d.DialContext(ctx, network, address) }
	return &heardConn{Conn: conn, ear: e, asked: make(chan struct{})}, nil
}

// first returns how the answer began. Where there was none, who is there may speak first
// and have hung up on the request: then it listens without one.
func (e *ear) first(ctx context.Context) []byte {
	e.mu.Lock()
	heard, reached := e.heard, e.reached
	e.mu.Unlock()
	if len(heard) > 0 || reached == nil {
		return heard
	}
	ctx, cancel := context.WithTimeout(ctx, listenFor)
	defer cancel()
	conn, err := reached(ctx)
	if err != nil {
		return nil
	}
	defer conn.Close()
	conn.SetReadDeadline(time.Now().Add(listenFor))
	heard = make([]byte, 6) // a ZEO server's announcement
	n, _ := io.ReadFull(conn, heard)
	return heard[:n]
}

// heardConn gives nothing to read before the request: an answer that comes by itself, as
// a ZEO server's, net/http would write to the log.
type heardConn struct {
	net.Conn
	ear   *ear
	once  sync.Once
	asked chan struct{} // closed by the first Write, or Close
}

func (c *heardConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.once.Do(func() { close(c.asked) })
	return n, err
}

func (c *heardConn) Close() error {
	c.once.Do(func() { close(c.asked) })
	return c.Conn.Close()
}

func (c *heardConn) Read(b []byte) (int, error) {
	<-c.asked
	n, err := c.Conn.Read(b)
	c.ear.mu.Lock()
	defer c.ear.mu.Unlock()
	if room := maxHeard - len(c.ear.heard); room > 0 {
		c.ear.heard = append(c.ear.heard, b[:min(n, room)]...)
	}
	return n, err
}

// strangerError says that somebody answered who is no Server.
type strangerError struct{ who string }

func (e *strangerError) Error() string {
	return "the address belongs to " + e.who + ", not to a zeoraid admin API"
}

// webServer says what is known of a web server that is no Server.
func webServer(r *http.Response) string {
	text := r.Status
	if name := r.Header.Get("Server"); name != "" {
		text = fmt.Sprintf("%.60s, %s", name, text)
	}
	return "another web server (" + plaintext.Line(text) + ")"
}

// Hints of an UnreachableError.
const (
	hintNobody = "check that zeoraid serve is running; pass the admin address from its \"ready\" line to -admin"
	hintOther  = "the admin API has a separate address; pass the admin address from the \"ready\" line of zeoraid serve to -admin"
)

// explain says why a Client got no answer, and what can be done.
func (e *ear) explain(ctx context.Context, base string, at target, err error) error {
	u := &UnreachableError{URL: base, Err: err}
	failure, refused := errors.AsType[*Failure](err)
	var first []byte
	if !refused && !isA[*strangerError](err) && !errors.Is(err, errSilence) {
		first = e.first(ctx)
	}
	switch {
	case refused:
		u.Hint = failure.Hint
	case isZEO(first):
		u.Err, u.Hint = &strangerError{"a ZEO server"}, hintOther
	case bytes.HasPrefix(first, []byte{0x15, 3}): // an alert
		u.Err, u.Hint = &strangerError{"a TLS server"}, hintOther
	case isA[*strangerError](err):
		u.Hint = hintOther
	case len(first) > 0 && !bytes.HasPrefix(first, []byte("HTTP/")):
		u.Err, u.Hint = &strangerError{"a non-HTTP server"}, hintOther
	case at.socket != "" && errors.Is(err, fs.ErrNotExist):
		u.Hint = "the socket does not exist: " + hintNobody
	case at.socket != "" && errors.Is(err, fs.ErrPermission):
		u.Hint = "the socket is accessible only to the user who runs the server: run this command as that user"
	case isA[*net.DNSError](err):
		u.Hint = "the host name cannot be resolved; " + targetHint
	default:
		u.Hint = hintNobody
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
