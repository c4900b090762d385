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

// town is an in-memory network for tests in a synctest bubble.
type town struct {
	t  *testing.T
	mu sync.Mutex
	at map[string]*house
}

func newTown(t *testing.T) *town { return &town{t: t, at: make(map[string]*house)} }

// house is a listener in a town. While it is asleep, it accepts connections but neither reads nor
// writes, like a stopped process or a partitioned host.
type house struct {
	queue  chan net.Conn
	closed chan struct{}
	close  func()
	server *zeoserver.Server // set by serve

	mu    sync.Mutex
	awake chan struct{} // closed while the house is awake
}

func (w *town) listen(address string) *house {
	h := &house{queue: make(chan net.Conn, 100), closed: make(chan struct{}), awake: make(chan struct{})}
	h.close = sync.OnceFunc(func() { close(h.closed) })
	close(h.awake)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.at[address] = h
	return h
}

func (w *town) dial(_ context.Context, network, address string) (net.Conn, error) {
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
	h.queue <- &sleeper{Conn: theirs, house: h}
	return ours, nil
}

func (h *house) Accept() (net.Conn, error) {
	select {
	case nc := <-h.queue:
		return nc, nil
	case <-h.closed:
		return nil, net.ErrClosed
	}
}

func (h *house) Close() error {
	h.close()
	return nil
}

func (h *house) Addr() net.Addr { return &net.TCPAddr{} }

func (h *house) sleep() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.awake = make(chan struct{})
}

func (h *house) wake() {
	h.mu.Lock()
	defer h.mu.Unlock()
	close(h.awake)
}

func (h *house) up() {
	h.mu.Lock()
	awake := h.awake
	h.mu.Unlock()
	<-awake
}

// sleeper is the house's end of a connection.
type sleeper struct {
	net.Conn
	house *house
}

func (s *sleeper) Read(b []byte) (int, error) {
	s.house.up()
	n, err := s.Conn.Read(b)
	s.house.up()
	return n, err
}

func (s *sleeper) Write(b []byte) (int, error) {
	s.house.up()
	return s.Conn.Write(b)
}

// serve runs a server at address until the test ends or end is called.
func (w *town) serve(address string, cfg zeoserver.Config) (h *house, end func()) {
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
func (w *town) open(o Options) (stop func(), stopped <-chan struct{}) { return w.openAt("door", o) }

func (w *town) openAt(address string, o Options) (stop func(), stopped <-chan struct{}) {
	l := w.listen(address)
	o.dial = w.dial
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
func bubble(t *testing.T, test func(w *town)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { test(newTown(t)) })
}
