package door

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// fakeNetwork is an in-memory network for tests in a synctest bubble.
type fakeNetwork struct {
	t  *testing.T
	mu sync.Mutex
	at map[string]*pausableListener
}

func newFakeNetwork(t *testing.T) *fakeNetwork {
	return &fakeNetwork{t: t, at: make(map[string]*pausableListener)}
}

// pausableListener is a listener in a fakeNetwork. While it is asleep, it accepts connections but
// neither reads nor writes, like a stopped process or a partitioned host.
type pausableListener struct {
	queue  chan net.Conn
	closed chan struct{}
	close  func()
	server *zeoserver.Server // set by serve

	mu    sync.Mutex
	awake chan struct{} // closed while the listener is awake
}

func (w *fakeNetwork) listen(address string) *pausableListener {
	h := &pausableListener{queue: make(chan net.Conn, 100), closed: make(chan struct{}), awake: make(chan struct{})}
	h.close = sync.OnceFunc(func() { close(h.closed) })
	close(h.awake)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.at[address] = h
	return h
}

func (w *fakeNetwork) dial(_ context.Context, network, address string) (net.Conn, error) {
	w.mu.Lock()
	h := w.at[address]
	w.mu.Unlock()
	refused := &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}
	if h == nil {
		return nil, refused
	}
	select {
	case <-h.closed:
		return nil, refused
	default:
	}
	ours, theirs := net.Pipe()
	h.queue <- &pausableConn{Conn: theirs, house: h}
	select {
	case <-h.closed:
		h.resetQueued()
	default:
	}
	return ours, nil
}

// resetQueued closes the connections that were not accepted, as a kernel does when the listener is closed.
func (h *pausableListener) resetQueued() {
	for {
		select {
		case nc := <-h.queue:
			nc.Close()
		default:
			return
		}
	}
}

func (h *pausableListener) Accept() (net.Conn, error) {
	select {
	case nc := <-h.queue:
		return nc, nil
	case <-h.closed:
		return nil, net.ErrClosed
	}
}

func (h *pausableListener) Close() error {
	h.close()
	h.resetQueued()
	return nil
}

func (h *pausableListener) Addr() net.Addr { return &net.TCPAddr{} }

func (h *pausableListener) sleep() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.awake = make(chan struct{})
}

func (h *pausableListener) wake() {
	h.mu.Lock()
	defer h.mu.Unlock()
	close(h.awake)
}

func (h *pausableListener) up() {
	h.mu.Lock()
	awake := h.awake
	h.mu.Unlock()
	<-awake
}

// pausableConn is the listener's end of a connection.
type pausableConn struct {
	net.Conn
	house *pausableListener
}

func (s *pausableConn) Read(b []byte) (int, error) {
	s.house.up()
	n, err := s.Conn.Read(b)
	s.house.up()
	return n, err
}

func (s *pausableConn) Write(b []byte) (int, error) {
	s.house.up()
	return s.Conn.Write(b)
}

// serve runs a server at address until the test ends or end is called.
func (w *fakeNetwork) serve(address string, cfg zeoserver.Config) (h *pausableListener, end func()) {
	w.t.Helper()
	if cfg.Storages == nil {
		cfg.Storages = map[string]storage.Storage{"main": &memstorage.Storage{}}
	}
	cfg.HandshakeTimeout = 24 * time.Hour // the tests' clients do not register
	server, err := zeoserver.New(cfg)
	if err != nil {
		w.t.Fatal(err)
	}
	h = w.listen(address)
	h.server = server
	served := make(chan error, 1)
	go func() { served <- server.Serve(h) }()
	end = sync.OnceFunc(func() {
		if err := server.Close(); err != nil {
			w.t.Error(err)
		}
		<-served
	})
	w.t.Cleanup(end)
	return h, end
}

// open runs a proxy at the address "door" until the test ends or stop is called.
func (w *fakeNetwork) open(o Options) (stop func(), stopped <-chan struct{}) {
	return w.openAt("door", o)
}

func (w *fakeNetwork) openAt(address string, o Options) (stop func(), stopped <-chan struct{}) {
	l := w.listen(address)
	if o.dial == nil {
		o.dial = w.dial
	}
	o.Logger = slog.New(slog.NewTextHandler(w.t.Output(), &slog.HandlerOptions{Level: slog.LevelDebug}))
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan struct{})
	go func() {
		defer close(served)
		if err := Serve(ctx, l, o); err != nil {
			w.t.Error(err)
		}
	}()
	w.t.Cleanup(func() {
		cancel()
		<-served
	})
	return cancel, served
}

// bubble runs a test with simulated time.
func bubble(t *testing.T, test func(w *fakeNetwork)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { test(newFakeNetwork(t)) })
}
