package admin

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// maxPrefix is how many bytes of a response suffice to identify its protocol.
const maxPrefix = 16

// greetingTimeout bounds the wait for a server that speaks first.
const greetingTimeout = time.Second

// sniffer is a dialer that records the first bytes of the response, so that a Client can report
// which kind of server is listening at a wrong address.
type sniffer struct {
	socket string // if not empty, the Unix socket to dial instead

	mu     sync.Mutex // guards the fields below
	prefix []byte
	redial func(context.Context) (net.Conn, error) // dials the same address again; nil until a dial has succeeded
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

// responsePrefix returns the first bytes of the response. If there were none, the server may be one
// that speaks first and has disconnected on seeing the request. responsePrefix then reconnects and
// only listens.
func (e *sniffer) responsePrefix(ctx context.Context) []byte {
	e.mu.Lock()
	prefix, redial := e.prefix, e.redial
	e.mu.Unlock()
	if len(prefix) > 0 || redial == nil {
		return prefix
	}
	ctx, cancel := context.WithTimeout(ctx, greetingTimeout)
	defer cancel()
	conn, err := redial(ctx)
	if err != nil {
		return nil
	}
	defer conn.Close()
	conn.SetReadDeadline(time.Now().Add(greetingTimeout))
	prefix = make([]byte, 6) // the start of a ZEO handshake
	n, _ := io.ReadFull(conn, prefix)
	return prefix[:n]
}

// sniffedConn records the start of the response. It blocks reads until the request is written,
// because net/http would log an unsolicited response, such as a ZEO handshake.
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
	if free := maxPrefix - len(c.sniffer.prefix); free > 0 {
		c.sniffer.prefix = append(c.sniffer.prefix, b[:min(n, free)]...)
	}
	return n, err
}

// wrongServerError reports that the address belongs to something other than a [Server].
type wrongServerError struct{ server string }

func (e *wrongServerError) Error() string {
	return "the address belongs to " + e.server + ", not to a zeoraid admin API"
}

// describeWebServer describes a foreign web server by its response.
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

// explain converts the error of a request to an UnreachableError with a hint.
func (e *sniffer) explain(ctx context.Context, base string, at target, err error) error {
	u := &UnreachableError{URL: base, Err: err}
	failure, refused := errors.AsType[*Failure](err)
	var first []byte
	if !refused && !errtype.Is[*wrongServerError](err) && !errors.Is(err, errTimeout) {
		first = e.responsePrefix(ctx)
	}
	switch {
	case refused:
		u.Hint = failure.Hint
	case isExpired(err):
		u.Hint = "check the clock, and renew the certificate in <ssl> of <admin>; the server takes a new file without a restart"
	case errtype.Is[*tls.CertificateVerificationError](err):
		u.Hint = "pass the CA of the server's certificate with -ssl-authenticate, and use a host name that the certificate has"
	case isAlert(err):
		u.Hint = "HTTPS needs a server that was started with <ssl> in <admin>; a client certificate must be unexpired, and one that its authenticate accepts"
	case isZEO(first):
		u.Err, u.Hint = &wrongServerError{"a ZEO server"}, hintWrongAddress
	case bytes.HasPrefix(first, []byte{0x15, 3}): // a TLS alert record
		u.Err, u.Hint = &wrongServerError{"a TLS server"}, hintWrongAddress
	case errtype.Is[*wrongServerError](err):
		u.Hint = hintWrongAddress
	case len(first) > 0 && first[0] != tlsHandshake && !bytes.HasPrefix(first, []byte("HTTP/")):
		u.Err, u.Hint = &wrongServerError{"a non-HTTP server"}, hintWrongAddress
	case at.socket != "" && errors.Is(err, fs.ErrNotExist):
		u.Hint = "the socket does not exist: " + hintNotRunning
	case at.socket != "" && errors.Is(err, fs.ErrPermission):
		u.Hint = "the socket is accessible only to the user who runs the server: run this command as that user"
	case errtype.Is[*net.DNSError](err):
		u.Hint = "the host name cannot be resolved; " + targetHint
	default:
		u.Hint = hintNotRunning
	}
	return u
}

func isExpired(err error) bool {
	invalid, ok := errors.AsType[x509.CertificateInvalidError](err)
	return ok && invalid.Reason == x509.Expired
}

// isAlert reports whether the other end has refused a TLS handshake.
func isAlert(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "remote error"
}

// isZEO reports whether first starts a ZEO handshake: a frame with the protocol version.
func isZEO(first []byte) bool {
	if len(first) < 6 || !bytes.HasPrefix(first, []byte{0, 0, 0}) || int(first[3]) > zeowire.MaxHandshake {
		return false
	}
	return first[4] == byte(zeowire.Pickle) || first[4] == byte(zeowire.Msgpack)
}
