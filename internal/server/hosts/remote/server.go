package remote

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/disk/fdlimit"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/server/setup/linkprobe"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/internal/zeo/netio"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

const (
	// ioTimeout bounds each write, and the wait for a request, including the TLS handshake.
	ioTimeout = 10 * time.Second
	// acceptRetryDelay is the delay after a temporary error from Accept.
	acceptRetryDelay = 100 * time.Millisecond
)

// ServerConfig configures a [Server].
type ServerConfig struct {
	// Exporter returns the exporter of the backend named MIRROR/BACKEND, or nil if there is none.
	Exporter func(backend string) *Exporter
	// ZEO configures the ZEO server of each session. Its Storages field is ignored.
	ZEO zeoserver.Config
	// Status returns the status of this host for [FetchStatus]. If it is nil, such requests are
	// refused.
	Status func() ([]byte, error)
	// Answer answers a question from [Ask] with one line of less than 2000 bytes. If serve is not nil, it
	// then gets the connection, which is closed when it returns. If Answer is nil, questions are refused.
	Answer func(ctx context.Context, question string) (answer string, serve func(net.Conn))
}

// Server serves the cluster port, on which leaders on other hosts [Dial] this host's backends. Any
// peer that can connect can write to them, so the listener needs a private network or client certificates.
type Server struct {
	cfg        ServerConfig
	log        *slog.Logger
	ctx        context.Context // cancelled by Close
	stop       context.CancelFunc
	handshakes *pendingHandshakes

	mu        sync.Mutex // guards the fields below
	closed    bool
	listeners map[net.Listener]struct{}
	exports   map[string]*grant // the open sessions, by ID
	wg        sync.WaitGroup    // connections; added to with mu held
}

// NewServer returns a new Server. The caller must close it before closing its Exporters.
func NewServer(cfg ServerConfig) *Server {
	s := &Server{
		cfg:        cfg,
		log:        cfg.ZEO.Logger,
		handshakes: newPendingHandshakes(min(maxHandshakes, fdlimit.PeerHandshakes())),
		listeners:  make(map[net.Listener]struct{}),
		exports:    make(map[string]*grant),
	}
	if s.log == nil {
		s.log = slog.New(slog.DiscardHandler)
	}
	s.ctx, s.stop = context.WithCancel(context.Background())
	return s
}

// Serve accepts connections on l, and closes l when it returns. It returns nil after
// [Server.Close].
func (s *Server) Serve(l net.Listener) error {
	defer l.Close()
	s.mu.Lock()
	s.listeners[l] = struct{}{}
	closed := s.closed
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.listeners, l)
	}()
	retry := backoff.Backoff{Min: acceptRetryDelay, Max: acceptRetryDelay}
	warn := func(err error) { s.log.Warn("cannot accept connection on cluster port", "err", err) }
	for !closed {
		switch nc, err := netio.Accept(s.ctx, l, retry, warn); {
		case err == nil:
			s.admit(nc)
		case s.ctx.Err() != nil:
			return nil
		default:
			return err
		}
	}
	return nil
}

// Shutdown waits for the transactions that leaders have prepared, refuses new votes, waits for the
// voted transactions, and then closes the Server. If ctx is done first, it aborts them and returns
// ctx's error.
func (s *Server) Shutdown(ctx context.Context) error {
	s.mu.Lock()
	s.closed = true // no new connections
	var servers errgroup.Group
	for _, g := range s.exports {
		servers.Go(func() error {
			stop := context.AfterFunc(ctx, s.stop) // closing the connections releases the reservations
			g.session.awaitReservations()
			if !stop() {
				return ctx.Err()
			}
			g.session.draining.Store(true)
			return g.server.Shutdown(ctx)
		})
	}
	s.mu.Unlock()
	return errors.Join(servers.Wait(), s.Close())
}

// Close closes all connections and waits for the transactions that had begun to finish.
func (s *Server) Close() error {
	s.mu.Lock()
	s.closed = true
	s.stop()
	for l := range s.listeners {
		l.Close()
	}
	s.mu.Unlock()
	s.wg.Wait()
	return nil
}

// admit starts to serve a connection as soon as a handshake slot is free, or refuses it.
func (s *Server) admit(nc net.Conn) {
	received := s.handshakes.begin(s.ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.closed:
		if received != nil {
			received()
		}
		_ = closeNow(nc)
	case received == nil:
		s.log.Warn("cluster port connection refused: too many pending handshakes", "client", nc.RemoteAddr().String())
		_ = closeNow(nc)
	default:
		s.wg.Go(func() { s.serve(nc, received) })
	}
}

// serve performs the handshake, and then serves ZEO or RPCs until the connection ends. It calls received before it
// executes the request, because a backend may take minutes to open.
func (s *Server) serve(nc net.Conn, received func()) {
	defer closeNow(nc)
	stop := context.AfterFunc(s.ctx, func() { _ = closeNow(nc) })
	defer stop()
	line, err := readRequest(nc)
	received()
	var g *grant
	if err == nil {
		g, err = s.handshake(nc, line)
	}
	if h, ok := errors.AsType[*handoff](err); ok {
		if h.serve != nil {
			h.serve(nc)
		}
		return
	}
	if errors.Is(err, errStatusSent) || errors.Is(err, io.EOF) || linkprobe.Caused(err) { // hosts also connect only to check the link
		return
	}
	if err != nil {
		s.log.Info("backend request failed", "client", nc.RemoteAddr().String(), "reason", plaintext.Line(err.Error()))
		return
	}
	defer g.close()
	if g.sessionID != "" {
		s.serveRPC(nc, g.session)
		return
	}
	s.log.Info("backend exported", "member", g.backend, "host", g.host, "term", g.term)
	stopClose := context.AfterFunc(g.session.ctx, func() { _ = g.server.Close() }) // a later term closes the connection
	defer stopClose()
	g.server.ServeConn(nc)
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

func (g *grant) close() {
	g.unregister()
	if g.server != nil {
		_ = g.server.Close()
		_ = g.session.Close()
	}
}

// readRequest returns the first line of a connection.
func readRequest(nc net.Conn) (string, error) {
	if err := nc.SetDeadline(time.Now().Add(ioTimeout)); err != nil {
		return "", err
	}
	return readLine(nc)
}

// handshake answers the request in line. After an error, the caller must close the connection.
func (s *Server) handshake(nc net.Conn, line string) (*grant, error) {
	if line == linkprobe.Line {
		return nil, io.EOF
	}
	if line == statusRequest && s.cfg.Status != nil {
		return nil, s.sendStatus(nc)
	}
	if question, ok := strings.CutPrefix(line, askPrefix); ok && s.cfg.Answer != nil {
		return nil, s.answer(nc, question)
	}
	if req, err := parseRequest(line); err == nil && req.peers {
		return nil, s.acceptSpare(nc, req)
	}
	g, err := s.grant(nc, line)
	reply := "ok"
	if err == nil && g.sessionID == "" {
		reply = g.offer()
	} else if deposed, ok := errors.AsType[*storage.DeposedError](err); ok {
		reply = fmt.Sprintf("no %d", deposed.Newest)
	} else if err != nil {
		reason := plaintext.Line(failureText(err))
		reply = "failed " + reason[:min(len(reason), maxReason)]
	}
	if writeErr := writeLine(nc, reply); err == nil {
		err = writeErr
	}
	if err == nil {
		err = nc.SetDeadline(time.Time{})
	}
	if err != nil && g != nil {
		g.close()
	}
	return g, err
}

// grant executes the request in line. While it waits for the backend, it sends heartbeats and
// watches the connection: a request that its leader has abandoned must not revoke the session of a
// later request.
func (s *Server) grant(nc net.Conn, line string) (*grant, error) {
	req, err := parseRequest(line)
	if err != nil {
		return nil, err
	}
	e := s.cfg.Exporter(req.backend)
	if e == nil {
		return nil, fmt.Errorf("this host has no backend %s: the hosts have different configurations", req.backend)
	}
	if req.sessionID != "" {
		return s.join(e, req)
	}
	var progressed atomic.Bool
	ctx, cancel := context.WithCancel(opening.ForMirror(s.ctx, req.mustExist, func() { progressed.Store(true) }))
	defer cancel()
	var tasks progress.Board
	ctx = progress.WithBoard(ctx, &tasks)
	if req.placement != nil {
		ctx, _ = openargs.WithPlacement(ctx, *req.placement)
	}
	type granted struct {
		grant *grant
		err   error
	}
	done := make(chan granted, 1)
	s.wg.Go(func() {
		g, err := s.export(ctx, e, req)
		done <- granted{g, err}
	})
	stop := s.watchDisconnect(nc, cancel)
	defer stop()
	ticker := time.NewTicker(heartbeatInterval)
	defer ticker.Stop()
	for {
		word := "stuck"
		select {
		case r := <-done:
			return r.grant, r.err
		case <-e.peers.wanted:
			word += " " + peersWord
		case <-ticker.C:
			if progressed.Swap(false) {
				word = waitLine(tasks.Newest())
			}
		}
		if writeLine(nc, word) != nil {
			cancel()
		}
	}
}

// watchDisconnect calls gone if the peer closes the connection or sends anything, until stop is
// called.
func (s *Server) watchDisconnect(nc net.Conn, gone func()) (stop func()) {
	_ = nc.SetReadDeadline(time.Time{})
	ended := make(chan struct{})
	s.wg.Go(func() {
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
func (s *Server) export(ctx context.Context, e *Exporter, req request) (*grant, error) {
	sess, err := e.newSession(ctx, req.host, req.term)
	if err != nil {
		return nil, err
	}
	sess.python2 = req.python2
	if err := sess.enablePipelining(ctx); err != nil {
		_ = sess.Close()
		return nil, err
	}
	cfg := s.cfg.ZEO
	cfg.Storages = map[string]storage.Storage{req.backend: sess.forZEO(ctx)}
	cfg.TempDirs = map[string][]string{req.backend: e.TempDirs}
	cfg.AllowPython2 = true       // a mirror does not unpickle records
	cfg.InvalidationQueueSize = 1 // the leader is the only writer
	// The ZEO server caches the last tid, and closes slightly after the session is revoked. A reply
	// confirms the leader's term (rule H9), so there must be none once the next term has begun.
	cfg.Fresh = func(context.Context) error { return sess.revoked() }
	server, err := zeoserver.New(cfg)
	if err != nil {
		_ = sess.Close()
		return nil, err
	}
	return s.register(&grant{request: req, id: rand.Text(), session: sess, server: server}), nil
}

// register lets RPC connections find the session of m until m is closed.
func (s *Server) register(g *grant) *grant {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.exports[g.id] = g
	g.unregister = func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.exports, g.id)
	}
	return g
}

// maxRPCConns bounds the RPC connections of one session.
const maxRPCConns = 16 + maxStreams + maxIdleConns

// join accepts an RPC connection to an existing session.
func (s *Server) join(e *Exporter, req request) (*grant, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.exports[req.sessionID]
	switch {
	case g == nil || g.term != req.term || g.backend != req.backend:
		if err := e.checkTerm(req.term); err != nil {
			return nil, err
		}
		return nil, errors.New("the backend session has been closed")
	case g.rpcConns == maxRPCConns:
		return nil, fmt.Errorf("too many concurrent calls to the backend (limit %d)", maxRPCConns)
	}
	g.rpcConns++
	return &grant{request: req, session: g.session, unregister: func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		g.rpcConns--
	}}, g.session.revoked()
}
