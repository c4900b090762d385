package admin

// A standby forwards each request on a new connection to the leader's cluster port. The leader sends a
// challenge, and HTTP follows. The standby adds callerHeader, and replaces the token by a proof for that
// challenge, so that even a cluster port without TLS does not carry it.
//
// If the leader's admin API is a Unix socket or another machine's loopback, the cluster port must have TLS, and the
// caller must be local or have a token or certificate. Otherwise the standby relays only the status.

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
)

// callerHeader holds a [forwardedCall] as JSON. It counts only on a connection from another host.
const callerHeader = "Zeoraid-Caller"

const challengeSize = 16

// forwardedCall describes a request as the standby has received it.
type forwardedCall struct {
	caller
	// The standby's own address, which decides the page's buttons and appears in hints.
	At     netip.AddrPort `json:"at,omitzero"`
	Socket string         `json:"socket,omitempty"`
	// Operator is the standby's result of [Server.isOperator].
	Operator bool `json:"operator,omitempty"`
}

// peerConn is a connection on which another host forwards requests.
type peerConn struct {
	net.Conn
	host, binding string
	accepted      bool
	once          sync.Once
	closed        chan struct{}
}

// Close implements net.Conn. It sends no TLS alert, which can block.
func (c *peerConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	if session, ok := c.Conn.(*tls.Conn); ok {
		return session.NetConn().Close()
	}
	return c.Conn.Close()
}

// peerListener accepts one connection.
type peerListener struct{ conn *peerConn }

func (l peerListener) Accept() (net.Conn, error) {
	if l.conn.accepted {
		return nil, net.ErrClosed
	}
	l.conn.accepted = true
	return l.conn, nil
}

func (l peerListener) Addr() net.Addr { return l.conn.LocalAddr() }
func (peerListener) Close() error     { return nil }

func challengeBinding(challenge []byte) string { return "challenge " + hex.EncodeToString(challenge) }

// ServeForwarded serves a connection that a standby has opened on the named host, until the
// connection ends. The caller must have authenticated that host, because the Server believes what it states
// about the origin of a request. The token is still required.
func (s *Server) ServeForwarded(conn net.Conn, host string) {
	challenge := make([]byte, challengeSize)
	rand.Read(challenge)
	c := &peerConn{Conn: conn, host: host, binding: challengeBinding(challenge), closed: make(chan struct{})}
	defer c.Close()
	conn.SetWriteDeadline(s.writeDeadline())
	if _, err := conn.Write(challenge); err != nil {
		return
	}
	_ = s.http.Serve(peerListener{c})
	if c.accepted { // it is not after Shutdown
		<-c.closed
	}
}

// forwardedOn returns the connection of a request that another host has forwarded, or nil.
func forwardedOn(r *http.Request) *peerConn {
	c, _ := r.Context().Value(connKey{}).(*peerConn)
	return c
}

func forwardedCallOf(r *http.Request) (call forwardedCall) {
	_ = json.Unmarshal([]byte(r.Header.Get(callerHeader)), &call) // the log then names only the host
	return call
}

// asReceived returns r with the local address at which the cluster has received it.
func asReceived(r *http.Request) *http.Request {
	if forwardedOn(r) == nil {
		return r
	}
	call := forwardedCallOf(r)
	var at net.Addr = net.TCPAddrFromAddrPort(call.At)
	if call.Socket != "" {
		at = &net.UnixAddr{Net: "unix", Name: call.Socket}
	}
	return r.WithContext(context.WithValue(r.Context(), http.LocalAddrContextKey, at))
}

// dialLeader connects to the cluster port of leader, and returns the connection and its binding. The error is
// [errors.ErrUnsupported] if r cannot go that way.
func (s *Server) dialLeader(r *http.Request, leader cluster.Leader) (net.Conn, string, error) {
	// An open port on this host must not expose a leader that admits only its own machine.
	if opening.Args(&s.cfg).DialLeader == nil || leader.Admin == "" && !isRestricted(r) && !s.authenticated(r) {
		return nil, "", errors.ErrUnsupported
	}
	ctx, cancel := context.WithTimeout(r.Context(), peerDialTimeout)
	defer cancel()
	conn, err := opening.Args(&s.cfg).DialLeader(ctx, leader)
	if err != nil {
		return nil, "", err
	}
	deadline, _ := ctx.Deadline()
	conn.SetReadDeadline(deadline)
	challenge := make([]byte, challengeSize)
	if _, err := io.ReadFull(conn, challenge); err != nil {
		conn.Close()
		return nil, "", err
	}
	conn.SetReadDeadline(time.Time{})
	return conn, challengeBinding(challenge), nil
}

// vouch sets the headers with which the leader identifies and authenticates the caller of r.
func (s *Server) vouch(r *http.Request, out http.Header, binding string) {
	token, presented := strings.CutPrefix(r.Header.Get("Authorization"), bearerScheme)
	if s.authenticated(r) {
		token, presented = s.cfg.Token, true
	}
	if presented {
		out.Set("Authorization", proof(token, binding))
	}
	call := forwardedCall{caller: callerOf(r), Operator: s.isOperator(r)}
	switch at := r.Context().Value(http.LocalAddrContextKey).(type) {
	case *net.TCPAddr:
		call.At = at.AddrPort()
	case *net.UnixAddr:
		call.Socket = at.Name
	}
	text, _ := encode(call) // it has only plain values
	out.Set(callerHeader, strings.TrimSpace(string(text)))
}

// transportOn returns a transport for one request on conn.
func transportOn(conn net.Conn) *http.Transport {
	return &http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (net.Conn, error) { return conn, nil }}
}
