package admin

// The admin port speaks plain HTTP and TLS, so that probes and released commands need no change. A Client
// with a token but no verified address asks for a TLS session with proofProtocol. That session identifies
// no server, so the client sends in it only a proof of the token, which is useless in any other session.

import (
	"bufio"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"net"
	"net/http"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/access/hostkey"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
)

// These values are part of the protocol.
const (
	proofProtocol = "zeoraid-admin" // for ALPN
	proofScheme   = "Zeoraid-Proof "
	bearerScheme  = "Bearer "
	tlsHandshake  = 0x16 // the first byte of a TLS connection
)

// proof returns the Authorization header that proves token on the connection that binding identifies.
func proof(token, binding string) string {
	mac := hmac.New(sha256.New, []byte(token))
	mac.Write([]byte(binding))
	return proofScheme + hex.EncodeToString(mac.Sum(nil))
}

// sessionBinding returns a value that only the two ends of a TLS session know, or "".
func sessionBinding(state *tls.ConnectionState) string {
	if state == nil {
		return ""
	}
	key, err := state.ExportKeyingMaterial("EXPORTER-"+proofProtocol, nil, sha256.Size)
	if err != nil {
		return ""
	}
	return "session " + string(key)
}

// dialForProof returns a session with proofProtocol, or nil if the server is too old for that, has no
// token, or is something else, such as a reverse proxy. A broken connection is an error, because it shows none of these.
func dialForProof(ctx context.Context, sniff *sniffer, address string) (*tls.Conn, error) {
	raw, err := sniff.dial(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	conn := tls.Client(raw, &tls.Config{
		InsecureSkipVerify: true, MinVersion: tls.VersionTLS13, NextProtos: []string{proofProtocol},
		CurvePreferences: []tls.CurveID{tls.X25519, tls.CurveP256}, // one packet, which an HTTP server reads before it refuses
	})
	if err = conn.HandshakeContext(ctx); err == nil && conn.ConnectionState().NegotiatedProtocol == proofProtocol {
		return conn, nil
	}
	raw.Close()
	if isAlert(err) || errtype.Is[tls.RecordHeaderError](err) {
		return nil, nil
	}
	return nil, err
}

// portTLS returns the TLS configuration of the admin port.
func (s *Server) portTLS() *tls.Config {
	anonymous := sync.OnceValues(func() (*tls.Config, error) {
		c, err := hostkey.Secrets{rand.Text()}.TLS(hostkey.Host)
		if err != nil {
			return nil, err
		}
		return &tls.Config{MinVersion: tls.VersionTLS13, Certificates: c.Certificates, NextProtos: []string{proofProtocol}}, nil
	})
	return &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		switch {
		case s.cfg.Token == "" && s.cfg.TLS == nil: // it could neither check a proof, nor pass one on to a leader
		case slices.Contains(hello.SupportedProtos, proofProtocol):
			return anonymous()
		case s.cfg.TLS != nil:
			return s.cfg.TLS, nil
		}
		return nil, errors.New("TLS is not configured")
	}}
}

// dualListener accepts TCP connections with and without TLS.
type dualListener struct {
	net.Listener
	config *tls.Config
}

// Accept implements net.Listener.
func (l dualListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if tcp, ok := conn.(*net.TCPConn); ok {
		return &dualConn{Conn: tcp, config: l.config}, err
	}
	return conn, err
}

// dualConn chooses its protocol in the first Read, so that the HTTP server's limits apply to the wait.
// Writes and further reads must follow that call.
type dualConn struct {
	net.Conn
	config *tls.Config
	stream net.Conn // nil until the first byte has arrived
}

// Read implements net.Conn.
func (c *dualConn) Read(b []byte) (int, error) {
	if c.stream == nil {
		peeked := peekedConn{c.Conn, bufio.NewReaderSize(c.Conn, maxPrefix)}
		first, err := peeked.reader.Peek(1)
		if err != nil {
			return 0, err
		}
		c.stream = peeked
		if first[0] == tlsHandshake {
			c.stream = tls.Server(peeked, c.config)
		}
	}
	return c.stream.Read(b)
}

// Write implements net.Conn.
func (c *dualConn) Write(b []byte) (int, error) {
	if c.stream == nil {
		return 0, net.ErrClosed
	}
	return c.stream.Write(b)
}

// CloseWrite lets the HTTP server deliver its refusal of a request that it has not read.
func (c *dualConn) CloseWrite() error { return c.Conn.(*net.TCPConn).CloseWrite() }

type peekedConn struct {
	net.Conn
	reader *bufio.Reader
}

// Read implements net.Conn.
func (c peekedConn) Read(b []byte) (int, error) { return c.reader.Read(b) }

// connKey is the context key for the connection of a request.
type connKey struct{}

// sessionOf returns the TLS session of r, or nil.
func sessionOf(r *http.Request) *tls.ConnectionState {
	if c, ok := r.Context().Value(connKey{}).(*dualConn); ok {
		if session, ok := c.stream.(*tls.Conn); ok {
			return new(session.ConnectionState())
		}
	}
	return r.TLS
}

// overHTTPS reports whether r has arrived in a session in which the client could verify the server.
func overHTTPS(r *http.Request) bool {
	state := sessionOf(r)
	return state != nil && state.NegotiatedProtocol != proofProtocol
}

func (s *Server) requiresCertificate() bool {
	return s.cfg.TLS != nil && s.cfg.TLS.ClientAuth != tls.NoClientCert
}

// checkTLS rejects a request that lacks what [Config.TLS] requires, and returns nil otherwise.
func (s *Server) checkTLS(r *http.Request) *Failure {
	open := isMonitoring(r) || r.Method != http.MethodPost && (r.URL.Path == "/status" || r.URL.Path == identityPath)
	switch {
	case s.cfg.TLS == nil, open, onSocket(r):
		return nil
	case forwardedOn(r) != nil: // the standby may have a laxer <admin> section
		if s.requiresCertificate() && callerOf(r).Certificate == "" {
			return &Failure{Kind: KindForbidden, Text: "the leader's admin API requires a client certificate",
				Hint: "run the command on the leader, or give host " + oneLine(forwardedOn(r).host) + " the same <ssl> in <admin> and restart it"}
		}
	case !overHTTPS(r):
		return &Failure{Kind: KindForbidden, Text: "the admin API requires HTTPS",
			Hint: "use an address that begins with https://, or pass the server's file with -config"}
	case s.requiresCertificate() && len(sessionOf(r).PeerCertificates) == 0:
		return &Failure{Kind: KindForbidden, Text: "the admin API requires a client certificate", Hint: "pass it with -ssl-certificate"}
	}
	return nil
}
