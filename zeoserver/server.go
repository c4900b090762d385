package zeoserver

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/base/pool"
	"github.com/zeoraid/raidstorage/internal/disk/fdlimit"
	"github.com/zeoraid/raidstorage/internal/zeo/netio"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// maxPacks limits the packs that no client waits for.
const maxPacks = 4

var errTooManyPacks = errors.New("too many packs in progress")

// Server serves the storages of a [Config] to ZEO clients. It is safe for
// concurrent use.
type Server struct {
	privateLink //lint:ignore U1000 the zeoraid server uses it through opening.Private

	cfg           Config                                    // immutable
	tempDirs      func(storage string) []string             // immutable
	served        atomic.Pointer[map[string]*servedStorage] // see storages
	methods       map[string]method                         // immutable
	refusals      refusals
	start         time.Time
	memory        memoryBudget
	records       pool.Records // see conn.recycle
	uploadBuffers pool.Of[[uploadBuffer]byte]
	blobBuffers   pool.Of[[blobChunk]byte]
	reports       atomic.Int64     // numbers the requests of askGateways
	streams       loadhint.Streams // one for each connection, in case the storage itself reads ahead
	expiredCtx    context.Context  // always done; for Fresh calls that must not block
	ctx           context.Context  // canceled when the server begins to stop
	cancel        context.CancelFunc
	drainCtx      context.Context // canceled by Close, or when Shutdown runs out of time
	cancelDrain   context.CancelFunc

	mu        sync.Mutex // guards the fields below
	listeners map[net.Listener]bool
	conns     map[*conn]bool
	exempt    int  // conns that do not count against MaxConnections
	stopping  bool // no new listeners or connections are accepted
	packs     int  // background packs in progress
	group     sync.WaitGroup
}

// New creates a server and reads the most recent transactions of each storage.
// The server accepts no connections until [Server.Serve] is called, and must be
// closed even if it never serves. New returns the errors of [Config.Validate]
// or an error from a storage.
func New(cfg Config) (*Server, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	s := &Server{
		cfg: cfg.withDefaults(), methods: methodTable(),
		listeners: make(map[net.Listener]bool), conns: make(map[*conn]bool),
	}
	s.tempDirs = opening.Args(&cfg).TempDirs
	if s.tempDirs == nil {
		s.tempDirs = func(storage string) []string { return s.cfg.TempDirs[storage] }
	}
	s.start = s.cfg.Clock()
	s.served.Store(&map[string]*servedStorage{})
	s.refusals.counts = make(map[refusalKey]refusalCount)
	s.memory.limit = s.cfg.MemoryBytes
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.drainCtx, s.cancelDrain = context.WithCancel(context.Background())
	var end context.CancelFunc
	s.expiredCtx, end = context.WithCancel(context.Background())
	end()
	for name, store := range s.cfg.Storages {
		if err := s.add(name, store); err != nil {
			s.cancel()
			s.cancelDrain()
			s.unsubscribe()
			return nil, err
		}
	}
	s.cfg.Storages = nil // a replaced storage must not stay in memory
	return s, nil
}

func (s *Server) unsubscribe() {
	for _, st := range s.storages() {
		st.stop()
	}
}

// Serve accepts connections on l until [Server.Shutdown] or [Server.Close]
// closes l, and then returns nil. Any error that it returns comes from l. Serve
// may run concurrently on several listeners. For TLS, wrap l with
// tls.NewListener.
func (s *Server) Serve(l net.Listener) error {
	if !s.addListener(l) {
		l.Close()
		return nil
	}
	defer s.removeListener(l)
	retry := backoff.Backoff{Min: 5 * time.Millisecond, Max: time.Second}
	warn := func(err error) { s.cfg.Logger.Warn("cannot accept a connection", "err", err) }
	for {
		switch nc, err := netio.Accept(s.ctx, l, retry, warn); {
		case err == nil:
			s.admit(nc, fdlimit.Check(fdlimit.Connection), false)
		case s.ctx.Err() != nil:
			return nil
		default:
			return err
		}
	}
}

// ServeConn serves a connection that the caller has accepted. It returns when
// the connection is closed.
func (s *Server) ServeConn(nc net.Conn) { <-s.admit(nc, nil, false) }

func (s *Server) addListener(l net.Listener) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopping {
		return false
	}
	s.listeners[l] = true
	return true
}

func (s *Server) removeListener(l net.Listener) {
	l.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.listeners, l)
}

// maxRejecting is how many connections above the limit are kept open to tell their clients why they
// are refused.
const maxRejecting = 16

// maxExempt is the number of exempt connections from which gateways are refused at the limit too.
const maxExempt = 4096

// admit starts a connection, or refuses it if there are too many or fdErr reports a shortage of
// file descriptors. Where possible the registration fails with the reason, so that the client logs
// it. A connection of another host does not count. ended is closed when the connection has ended.
func (s *Server) admit(nc net.Conn, fdErr error, host bool) (ended chan struct{}) {
	keepAlive(nc, s.cfg.WriteTimeout)
	c := newConn(s, nc)
	c.credentials.host = host
	ended = c.ended
	closeNow := fdErr != nil && fdlimit.Check(fdlimit.Refusal) != nil
	s.mu.Lock()
	if n := len(s.conns) - s.exempt; n >= s.cfg.MaxConnections && !host || fdErr != nil {
		c.rejection = fmt.Errorf("%w: max-connections allows %d", errTooManyConns, s.cfg.MaxConnections)
		c.overLimit = fdErr == nil && s.exempt < maxExempt
		if fdErr != nil {
			c.rejection = fmt.Errorf("%w: %w", errTooManyConns, fdErr)
		}
		if closeNow || n-maxRejecting >= s.cfg.MaxConnections || s.stopping {
			s.mu.Unlock()
			c.close(c.rejection)
			c.logClose(c.rejection)
			close(ended)
			return ended
		}
	}
	if s.stopping {
		s.mu.Unlock()
		c.close(errServerClosed)
		close(ended)
		return ended
	}
	s.conns[c] = true
	c.exempt = host
	if host {
		s.exempt++
	}
	s.group.Go(func() {
		defer close(ended)
		c.serve()
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.conns, c)
		if c.exempt {
			s.exempt--
		}
	})
	s.mu.Unlock()
	return ended
}

// keepAlive makes the kernel detect a dead client, even while data is in flight to it.
func keepAlive(nc net.Conn, limit time.Duration) {
	if t, ok := withoutTLS(nc).(*net.TCPConn); ok {
		t.SetKeepAlive(true)
		setUserTimeout(t, limit)
		t.SetNoDelay(true)
	}
}

func (s *Server) announcement() zeowire.Encoding {
	if s.cfg.Msgpack {
		return zeowire.Msgpack
	}
	return zeowire.Pickle
}

// Shutdown stops the server gracefully. It stops accepting connections and
// waits, until ctx is done, for transactions that have voted or are voting. Votes
// that are unanswered after half of that time fail, so that no finish does. It
// then closes all connections and waits for the server's goroutines to exit. It
// returns the context's error if transactions had to be aborted.
func (s *Server) Shutdown(ctx context.Context) error {
	s.stop(true)
	if end, limited := ctx.Deadline(); limited {
		defer time.AfterFunc(time.Until(end)/2, func() {
			for _, c := range s.connections() {
				c.closeCommitting(errServerClosed, isVoting)
			}
		}).Stop()
	}
	done := make(chan struct{})
	var wait sync.WaitGroup
	wait.Go(func() {
		s.group.Wait()
		close(done)
	})
	var err error
	select {
	case <-done:
	case <-ctx.Done():
		err = ctx.Err()
		s.stop(false)
	}
	wait.Wait()
	s.unsubscribe()
	return err
}

// Close immediately closes all listeners and connections, and waits for the
// server's goroutines to exit. Transactions that have not started to finish are
// aborted.
func (s *Server) Close() error {
	s.stop(false)
	s.group.Wait()
	s.unsubscribe()
	return nil
}

// flushTimeout is how long Shutdown waits for a client to read its last replies.
const flushTimeout = 2 * time.Second

// stop closes the listeners and connections. If wait is set, connections that are committing close
// themselves afterwards.
func (s *Server) stop(wait bool) {
	s.cancel()
	if !wait {
		s.cancelDrain()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stopping = true
	for l := range s.listeners {
		l.Close()
	}
	for c := range s.conns {
		if wait {
			c.closeIfIdle()
		} else {
			c.close(errServerClosed)
		}
	}
	for _, st := range s.storages() {
		if !wait {
			st.gateways.abortVotes(everyVote)
		}
	}
}

// Status returns the state of each storage, by name.
func (s *Server) Status() map[string]Status {
	all := make(map[string]Status, len(s.storages()))
	for name, st := range s.storages() {
		all[name] = st.status(s)
	}
	return all
}
