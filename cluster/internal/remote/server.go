package remote

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/fdlimit"
	"github.com/zeoraid/raidstorage/internal/plaintext"
	"github.com/zeoraid/raidstorage/zeoserver"
)

const (
	// maxHandshakes bounds the connections that have not completed their handshake.
	maxHandshakes = 64
	// ioTimeout bounds each write, and the wait for a request, including the TLS handshake.
	ioTimeout = 10 * time.Second
	// acceptRetryDelay is the delay after a temporary error from Accept.
	acceptRetryDelay = 100 * time.Millisecond
)

// ServerConfig configures a [Server].
type ServerConfig struct {
	// Exporter returns the exporter of the backend named MIRROR/BACKEND, or nil if there is none.
	Exporter func(member string) *Exporter
	// ZEO configures the ZEO server of each session. Its Storages field is ignored.
	ZEO zeoserver.Config
	// Status returns the status of this host for [FetchStatus]. If it is nil, such requests are refused.
	Status func() ([]byte, error)
}

// Server serves the cluster port, on which leaders on other hosts [Dial] this host's backends.
type Server struct {
	cfg        ServerConfig
	log        *slog.Logger
	ctx        context.Context // cancelled by Close
	stop       context.CancelFunc
	handshakes chan struct{} // a semaphore for connections in their handshake

	mu        sync.Mutex // guards the fields below
	closed    bool
	listeners map[net.Listener]struct{}
	exports   map[string]*grant // the open sessions, by ID
	wg        sync.WaitGroup    // connections; added to with mu held
}

// NewServer returns a new Server. The caller must close it before closing its Exporters.
func NewServer(cfg ServerConfig) *Server {
	p := &Server{cfg: cfg, log: cfg.ZEO.Logger, handshakes: make(chan struct{}, min(maxHandshakes, fdlimit.PeerHandshakes())), listeners: make(map[net.Listener]struct{}), exports: make(map[string]*grant)}
	if p.log == nil {
		p.log = slog.New(slog.DiscardHandler)
	}
	p.ctx, p.stop = context.WithCancel(context.Background())
	return p
}

// Serve accepts connections on l, and closes l when it returns. It returns nil after
// [Server.Close].
func (p *Server) Serve(l net.Listener) error {
	defer l.Close()
	p.mu.Lock()
	p.listeners[l] = struct{}{}
	closed := p.closed
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.listeners, l)
	}()
	for !closed {
		nc, err := l.Accept()
		if err == nil {
			p.admit(nc)
			continue
		}
		if p.ctx.Err() != nil {
			return nil
		}
		var temporary interface{ Temporary() bool }
		if !errors.As(err, &temporary) || !temporary.Temporary() {
			return err
		}
		p.log.Warn("cannot accept connection on cluster port", "err", err)
		select {
		case <-time.After(acceptRetryDelay):
		case <-p.ctx.Done():
		}
	}
	return nil
}

// Shutdown refuses new votes, waits for the voted transactions, and then closes the Server. If ctx
// is done first, it aborts them and returns ctx's error.
func (p *Server) Shutdown(ctx context.Context) error {
	p.mu.Lock()
	p.closed = true // no new connections
	var servers errgroup.Group
	for _, m := range p.exports {
		m.session.draining.Store(true)
		servers.Go(func() error { return m.server.Shutdown(ctx) })
	}
	p.mu.Unlock()
	return errors.Join(servers.Wait(), p.Close())
}

// Close closes all connections and waits for the transactions that had begun to finish.
func (p *Server) Close() error {
	p.mu.Lock()
	p.closed = true
	p.stop()
	for l := range p.listeners {
		l.Close()
	}
	p.mu.Unlock()
	p.wg.Wait()
	return nil
}

// admit starts to serve a connection, unless too many handshakes are pending.
func (p *Server) admit(nc net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	select {
	case p.handshakes <- struct{}{}:
	default:
		p.log.Warn("cluster port connection refused: too many pending handshakes", "client", nc.RemoteAddr().String())
		_ = closeNow(nc)
		return
	}
	if p.closed {
		_ = closeNow(nc)
		return
	}
	p.wg.Go(func() { p.serve(nc) })
}

// serve performs the handshake, and then serves ZEO or RPCs until the connection ends.
func (p *Server) serve(nc net.Conn) {
	defer closeNow(nc)
	stop := context.AfterFunc(p.ctx, func() { _ = closeNow(nc) })
	defer stop()
	m, err := p.handshake(nc)
	<-p.handshakes
	if errors.Is(err, errStatusSent) {
		return
	}
	if err != nil {
		p.log.Info("backend request failed", "client", nc.RemoteAddr().String(), "reason", plaintext.Line(err.Error()))
		return
	}
	defer m.close()
	if m.sessionID != "" {
		p.serveRPC(nc, m.session)
		return
	}
	p.log.Info("backend exported", "member", m.backend, "host", m.host, "term", m.term)
	over := context.AfterFunc(m.session.ctx, func() { _ = m.server.Close() }) // a later term closes the connection
	defer over()
	m.server.ServeConn(nc)
}

// grant is an accepted request: the ZEO connection of a new session, or an RPC connection to one.
type grant struct {
	request
	id         string // the session's ID
	session    *session
	server     *zeoserver.Server // nil for an RPC connection
	unregister func()            // undoes Server.register or Server.join

	rpcConns int // the session's RPC connections; guarded by Server.mu
}

func (m *grant) close() {
	m.unregister()
	if m.server != nil {
		_ = m.server.Close()
		_ = m.session.Close()
	}
}

// handshake reads a request and answers it. After an error, the caller must close the connection.
func (p *Server) handshake(nc net.Conn) (*grant, error) {
	if err := nc.SetDeadline(time.Now().Add(ioTimeout)); err != nil {
		return nil, err
	}
	line, err := readLine(nc)
	if err != nil {
		return nil, err
	}
	if line == statusRequest && p.cfg.Status != nil {
		return nil, p.sendStatus(nc)
	}
	m, err := p.grant(nc, line)
	answer := "ok"
	if err == nil && m.sessionID == "" {
		answer = m.offer()
	} else if deposed, ok := errors.AsType[*raidstorage.DeposedError](err); ok {
		answer = fmt.Sprintf("no %d", deposed.Newest)
	} else if err != nil {
		reason := plaintext.Line(err.Error())
		answer = "failed " + reason[:min(len(reason), maxReason)]
	}
	if said := writeLine(nc, answer); err == nil {
		err = said
	}
	if err == nil {
		err = nc.SetDeadline(time.Time{})
	}
	if err != nil && m != nil {
		m.close()
	}
	return m, err
}

// grant executes the request in line. While it waits for the backend, it sends heartbeats and
// watches the connection: a request that its leader has abandoned must not revoke the session of a
// later request.
func (p *Server) grant(nc net.Conn, line string) (*grant, error) {
	w, err := parseRequest(line)
	if err != nil {
		return nil, err
	}
	l := p.cfg.Exporter(w.backend)
	if l == nil {
		return nil, fmt.Errorf("this host has no backend %s: the hosts have different configurations", w.backend)
	}
	if w.sessionID != "" {
		return p.join(l, w)
	}
	var moved atomic.Bool
	ctx, cancel := context.WithCancel(raidstorage.ForOpening(p.ctx, w.mustExist, func() { moved.Store(true) }))
	defer cancel()
	type granted struct {
		m   *grant
		err error
	}
	done := make(chan granted, 1)
	p.wg.Go(func() {
		m, err := p.export(ctx, l, w)
		done <- granted{m, err}
	})
	stay := p.watchDisconnect(nc, cancel)
	defer stay()
	ticker := time.NewTicker(heartbeatInterval)
	defer ticker.Stop()
	for {
		select {
		case g := <-done:
			return g.m, g.err
		case <-ticker.C:
		}
		word := "stuck"
		if moved.Swap(false) {
			word = "wait"
		}
		if writeLine(nc, word) != nil {
			cancel()
		}
	}
}

// watchDisconnect calls gone if the peer closes the connection or sends anything, until stop is
// called.
func (p *Server) watchDisconnect(nc net.Conn, gone func()) (stay func()) {
	_ = nc.SetReadDeadline(time.Time{})
	ended := make(chan struct{})
	p.wg.Go(func() {
		defer close(ended)
		_, err := nc.Read(make([]byte, 1))
		if timeout, ok := errors.AsType[net.Error](err); !ok || !timeout.Timeout() {
			gone()
		}
	})
	return func() {
		_ = nc.SetReadDeadline(time.Unix(1, 0))
		<-ended
	}
}

// export starts a session and creates a ZEO server for it.
func (p *Server) export(ctx context.Context, l *Exporter, w request) (*grant, error) {
	v, err := l.newSession(ctx, w.host, w.term)
	if err != nil {
		return nil, err
	}
	v.python2, v.prevalidated = w.python2, true
	if err := v.enablePipelining(ctx); err != nil {
		_ = v.Close()
		return nil, err
	}
	cfg := p.cfg.ZEO
	cfg.Storages = map[string]raidstorage.Storage{w.backend: v.asStorage()}
	cfg.AllowPython2 = true       // a mirror does not unpickle records
	cfg.InvalidationQueueSize = 1 // the leader is the only writer
	// The ZEO server caches the last tid, and closes slightly after the session is revoked. A reply
	// confirms the leader's term (rule H9), so there must be none once the next term has begun.
	cfg.Fresh = func(context.Context) error { return v.revoked() }
	server, err := zeoserver.New(cfg)
	if err != nil {
		_ = v.Close()
		return nil, err
	}
	return p.register(&grant{request: w, id: rand.Text(), session: v, server: server}), nil
}

// register lets RPC connections find the session of m until m is closed.
func (p *Server) register(m *grant) *grant {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.exports[m.id] = m
	m.unregister = func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.exports, m.id)
	}
	return m
}

// maxRPCConns bounds the RPC connections of one session.
const maxRPCConns = 16

// join accepts an RPC connection to an existing session.
func (p *Server) join(l *Exporter, w request) (*grant, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	m := p.exports[w.sessionID]
	switch {
	case m == nil || m.term != w.term || m.backend != w.backend:
		if err := l.checkTerm(w.term); err != nil {
			return nil, err
		}
		return nil, errors.New("the backend session has been closed")
	case m.rpcConns == maxRPCConns:
		return nil, fmt.Errorf("too many concurrent calls to the backend (limit %d)", maxRPCConns)
	}
	m.rpcConns++
	return &grant{request: w, session: m.session, unregister: func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		m.rpcConns--
	}}, m.session.revoked()
}
