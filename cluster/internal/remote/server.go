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
	// maxHandshakes is how many connections may not have got a member yet.
	maxHandshakes = 64
	// ioTimeout is how long one may take to say what it wants, its TLS handshake included.
	ioTimeout = 10 * time.Second
	// acceptRetryDelay is the pause after a connection that the system could not accept.
	acceptRetryDelay = 100 * time.Millisecond
)

// ServerConfig configures a [Server].
type ServerConfig struct {
	// Exporter returns the exporter of the backend named MIRROR/BACKEND, or nil if this host has no such
	// backend. It is called for each connection, so its results may change.
	Exporter func(member string) *Exporter
	// ZEO configures how backends are served: the memory limits, the temporary directories by backend
	// name, and the logger. Its Storages field is replaced by the exported backend.
	ZEO zeoserver.Config
	// Status returns the status of this host for [FetchStatus]. If it is nil, such requests are refused.
	Status func() ([]byte, error)
}

// Server is the cluster port of a host. It exports the host's backends to leaders on other hosts, which
// connect with [Dial]. Any peer that can connect can write to the backends, so listen on a private
// network, or use TLS with client certificates.
type Server struct {
	cfg        ServerConfig
	log        *slog.Logger
	ctx        context.Context // ends with Close
	stop       context.CancelFunc
	handshakes chan struct{} // a slot for each connection that has no member yet

	mu        sync.Mutex // guards the fields below
	closed    bool
	listeners map[net.Listener]struct{}
	exports   map[string]*grant // members that are lent now, by what the use of each is called
	wg        sync.WaitGroup    // of connections, added to with mu held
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

// Serve accepts connections on l until [Server.Close] is called, which closes l and makes Serve return nil.
// Otherwise it returns the error from l. For TLS, pass a listener from [crypto/tls.NewListener].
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

// Shutdown refuses new votes, waits until the transactions that have voted on this host's backends
// have ended, and then closes the Server. The leader may have passed those votes on to its clients,
// and may need this host for its quorum. If ctx ends first, Shutdown aborts them and returns ctx's error.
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

// admit begins a connection, if there is room.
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

// serve is the life of a connection.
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
	over := context.AfterFunc(m.session.ctx, func() { _ = m.server.Close() }) // a later term ends the connection, too
	defer over()
	m.server.ServeConn(nc)
}

// grant is a member that is served on one connection.
type grant struct {
	request
	id         string // of this use of the member
	session    *session
	server     *zeoserver.Server // nil: the connection is for calls beside that of the server
	unregister func()            // takes it off the port's lists

	rpcConns int // connections for calls; the port's mu guards it
}

func (m *grant) close() {
	m.unregister()
	if m.server != nil {
		_ = m.server.Close()
		_ = m.session.Close()
	}
}

// handshake finds out what a connection wants, and answers. After an error it is to be closed.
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

// grant does what a connection wishes. While that takes time it says so, and looks whether the
// leader is still there: one that has given up must not get the member after one that has not.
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

// watchDisconnect calls gone when the other end closes the connection, or says something although it is
// not its turn. stay ends that.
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

// export gets the member, and makes a server for it.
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
	cfg.AllowPython2 = true       // a mirror does not read the records
	cfg.InvalidationQueueSize = 1 // nor does it miss what it has not written
	// The server has the last transaction in memory, and closes a little later than the view ends:
	// whoever asks whether his term stands must not be told so when the next one has begun.
	cfg.Fresh = func(context.Context) error { return v.revoked() }
	server, err := zeoserver.New(cfg)
	if err != nil {
		_ = v.Close()
		return nil, err
	}
	return p.register(&grant{request: w, id: rand.Text(), session: v, server: server}), nil
}

// register has further connections find the use of a member, until it ends.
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

// maxRPCConns is how many connections for calls one use of a member may have.
const maxRPCConns = 16

// join returns what a connection gets that wishes to make calls.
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
