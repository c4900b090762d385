package zeoserver_test

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// eventTimeout is the timeout for expected events.
const eventTimeout = time.Minute

// server is a server under test.
type server struct {
	*zeoserver.Server
	addr string
	log  *testutil.Buffer
	open func() (net.Conn, error)
}

// serve starts a server with cfg. If cfg has no storages, it serves an in-memory storage named "1".
func serve(t testing.TB, cfg zeoserver.Config) *server {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return serveOn(t, cfg, l, func() (net.Conn, error) { return net.Dial("tcp", l.Addr().String()) })
}

// serveOnPipes is like serve, for tests in a synctest bubble, where sockets would stop the clock.
func serveOnPipes(t testing.TB, cfg zeoserver.Config) *server {
	t.Helper()
	l := &pipes{conns: make(chan net.Conn), closed: make(chan struct{})}
	port := 0
	return serveOn(t, cfg, l, func() (net.Conn, error) {
		port++
		addr := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: port}
		ours, theirs := net.Pipe()
		l.conns <- namedPipe{theirs, l.Addr(), addr}
		return namedPipe{ours, addr, l.Addr()}, nil
	})
}

// namedPipe is a pipe with addresses.
type namedPipe struct {
	net.Conn
	local, remote net.Addr
}

func (p namedPipe) LocalAddr() net.Addr  { return p.local }
func (p namedPipe) RemoteAddr() net.Addr { return p.remote }

func serveOn(t testing.TB, cfg zeoserver.Config, l net.Listener, open func() (net.Conn, error)) *server {
	t.Helper()
	if cfg.Storages == nil {
		cfg.Storages = map[string]storage.Storage{"1": memstorage.New("mem")}
	}
	log := new(testutil.Buffer)
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.NewTextHandler(log, nil))
	}
	if cfg.TempDir == "" {
		cfg.TempDir = t.TempDir()
	}
	srv, err := zeoserver.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { served <- srv.Serve(l) }()
	t.Cleanup(func() {
		if err := srv.Close(); err != nil {
			t.Error(err)
		}
		if err := <-served; err != nil {
			t.Error(err)
		}
		for _, s := range cfg.Storages {
			s.Close()
		}
	})
	return &server{srv, l.Addr().String(), log, open}
}

// client is a minimal ZEO client.
type client struct {
	t      testing.TB
	nc     net.Conn
	enc    zeowire.Encoding
	w      zeowire.Writer
	frames *zeowire.FrameReader
	dec    zeowire.Decoder
	lastID int64
	async  []zeowire.Message // received and not yet consumed
}

// dial connects and completes the handshake.
func (s *server) dial(t testing.TB, enc zeowire.Encoding) *client {
	t.Helper()
	nc, err := s.open()
	if err != nil {
		t.Fatal(err)
	}
	return shakeHands(t, nc, enc)
}

func shakeHands(t testing.TB, nc net.Conn, enc zeowire.Encoding) *client {
	t.Helper()
	t.Cleanup(func() { nc.Close() })
	nc.SetDeadline(time.Now().Add(eventTimeout))
	c := &client{t: t, nc: nc, enc: enc, frames: zeowire.NewFrameReader(bufio.NewReader(nc), 0)}
	c.w.Encoding, c.dec.Encoding = enc, enc
	body, err := c.frames.Next()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := zeowire.ParseAnnouncement(body); err != nil {
		t.Fatal(err)
	}
	c.w.Raw(enc.Handshake())
	c.flush()
	return c
}

// connect dials and registers for storage "1".
func (s *server) connect(t testing.TB) *client {
	t.Helper()
	c := s.dial(t, zeowire.Pickle)
	c.must("register", zeowire.Text("1"), zeowire.Bool(false))
	return c
}

func (c *client) flush() {
	c.t.Helper()
	if _, err := c.nc.Write(c.w.Bytes()); err != nil {
		c.t.Fatal(err)
	}
	c.w.Reset()
}

// queue adds an async call to what the next flush sends.
func (c *client) queue(name string, args ...zeowire.Value) {
	c.t.Helper()
	if err := c.w.Message(zeowire.AsyncCall(name, args...)); err != nil {
		c.t.Fatal(err)
	}
}

// begin sends a call without waiting for its reply.
func (c *client) begin(name string, args ...zeowire.Value) zeowire.ID {
	c.t.Helper()
	c.lastID++
	id := zeowire.IntID(c.lastID)
	if err := c.w.Message(zeowire.Call(id, name, args...)); err != nil {
		c.t.Fatal(err)
	}
	c.flush()
	return id
}

// receive returns the next message.
func (c *client) receive() (zeowire.Message, error) {
	body, err := c.frames.Next()
	if err != nil {
		return zeowire.Message{}, err
	}
	c.frames.Keep()
	m, err := c.dec.Message(body)
	c.dec.Keep()
	return m, err
}

func (c *client) message() zeowire.Message {
	c.t.Helper()
	m, err := c.receive()
	if err != nil {
		c.t.Fatalf("receive: %v", err)
	}
	return m
}

// wait returns the reply to a call, and saves the async calls that precede it.
func (c *client) wait(id zeowire.ID) (zeowire.Value, *zeowire.Exception) {
	c.t.Helper()
	for {
		m := c.message()
		if !m.IsReply() {
			c.async = append(c.async, m)
			continue
		}
		if m.ID != id {
			c.t.Fatalf("a reply to %v instead of %v", m.ID, id)
		}
		if e, ok := m.Exception(); ok {
			return zeowire.Value{}, e
		}
		return m.Args, nil
	}
}

func (c *client) call(name string, args ...zeowire.Value) (zeowire.Value, *zeowire.Exception) {
	c.t.Helper()
	return c.wait(c.begin(name, args...))
}

// must makes a call that must succeed.
func (c *client) must(name string, args ...zeowire.Value) zeowire.Value {
	c.t.Helper()
	v, e := c.call(name, args...)
	if e != nil {
		c.t.Fatalf("%s: %v", name, e)
	}
	return v
}

// fails makes a call that must raise an exception of the given class.
func (c *client) fails(class, name string, args ...zeowire.Value) *zeowire.Exception {
	c.t.Helper()
	v, e := c.call(name, args...)
	if e == nil {
		c.t.Fatalf("%s returned %v, not %s", name, v, class)
	}
	if e.Class != class {
		c.t.Fatalf("%s: %v, not %s", name, e, class)
	}
	return e
}

// closed waits for the server to close the connection.
func (c *client) closed() {
	c.t.Helper()
	for {
		m, err := c.receive()
		if err == nil {
			c.async = append(c.async, m)
			continue
		}
		if ne, ok := err.(net.Error); ok && ne.Timeout() {
			c.t.Fatal("the server did not close the connection")
		}
		return
	}
}

// nextAsync returns the server's next async call with the given name.
func (c *client) nextAsync(name string) zeowire.Message {
	c.t.Helper()
	for {
		for len(c.async) > 0 {
			m := c.async[0]
			c.async = c.async[1:]
			if m.Name == name {
				return m
			}
		}
		m := c.message()
		if m.IsReply() {
			c.t.Fatalf("a reply to %v instead of %s", m.ID, name)
		}
		c.async = append(c.async, m)
	}
}

func oid(n uint64) zeowire.Value { return zeowire.OID(storage.OID(n)) }
func tid(n storage.TID) zeowire.Value {
	return zeowire.TID(n)
}
func data(s string) zeowire.Value  { return zeowire.Bytes([]byte(s)) }
func text(s string) zeowire.Value  { return zeowire.Text(s) }
func number(n int64) zeowire.Value { return zeowire.Int(n) }

// tpcBegin queues the begin of a transaction.
func (c *client) tpcBegin(txn int64) {
	c.t.Helper()
	c.queue("tpc_begin", number(txn), data("user"), data("description"), zeowire.Dict(), zeowire.None(), text(" "))
}

// write is one object of a transaction.
type write struct {
	oid    uint64
	serial storage.TID
	data   string
}

func (c *client) stage(txn int64, writes ...write) {
	c.t.Helper()
	c.tpcBegin(txn)
	for _, w := range writes {
		c.queue("storea", oid(w.oid), tid(w.serial), data(w.data), number(txn))
	}
}

// commit commits and returns the tid.
func (c *client) commit(writes ...write) storage.TID {
	c.t.Helper()
	c.lastID++
	txn := c.lastID + 1000
	c.stage(txn, writes...)
	c.must("vote", number(txn))
	v := c.must("tpc_finish", number(txn))
	got, ok := v.TID()
	if !ok {
		c.t.Fatalf("tpc_finish returned %v", v)
	}
	return got
}

// load returns a revision's data, serial and end tid.
func (c *client) load(o uint64, before storage.TID) (string, storage.TID, storage.TID) {
	c.t.Helper()
	return revision(c.t, c.must("loadBefore", oid(o), tid(before)))
}

func revision(t testing.TB, v zeowire.Value) (string, storage.TID, storage.TID) {
	t.Helper()
	items, ok := v.Items()
	if !ok || len(items) != 3 {
		t.Fatalf("loadBefore returned %v", v)
	}
	b, _ := items[0].Bytes()
	serial, _ := items[1].TID()
	end, _ := items[2].TID()
	return string(b), serial, end
}

// invalidated reads the next invalidation.
func (c *client) invalidated() (storage.TID, []uint64) {
	c.t.Helper()
	return invalidationOf(c.t, c.nextAsync("invalidateTransaction"))
}

func invalidationOf(t testing.TB, m zeowire.Message) (storage.TID, []uint64) {
	t.Helper()
	args, _ := m.Args.Items()
	if len(args) != 2 {
		t.Fatalf("%v", m)
	}
	got, _ := args[0].TID()
	return got, oidsOf(t, args[1])
}

func oidsOf(t testing.TB, v zeowire.Value) (oids []uint64) {
	t.Helper()
	items, ok := v.Items()
	if !ok {
		t.Fatalf("%v is no list of oids", v)
	}
	for _, i := range items {
		o, ok := i.OID()
		if !ok {
			t.Fatalf("%v is no list of oids", v)
		}
		oids = append(oids, uint64(o))
	}
	return oids
}

// until waits until the status satisfies is.
func (s *server) until(t testing.TB, what string, is func(zeoserver.Status) bool) {
	t.Helper()
	deadline := time.After(eventTimeout)
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for !is(s.Status()["1"]) {
		select {
		case <-tick.C:
		case <-deadline:
			t.Fatalf("the status never had %s: %+v", what, s.Status()["1"])
		}
	}
}

// logged waits until the log contains text.
func (s *server) logged(t testing.TB, text string) {
	t.Helper()
	s.until(t, "a log line", func(zeoserver.Status) bool { return strings.Contains(s.log.String(), text) })
}

// fill commits n objects of size bytes directly to s, starting at oid 1.
func fill(t testing.TB, s storage.Storage, n, size int) storage.TID {
	t.Helper()
	ctx := context.Background()
	tx, err := s.Begin(ctx, storage.Meta{})
	if err != nil {
		t.Fatal(err)
	}
	for i := range n {
		if err := tx.Store(ctx, storage.OID(i+1), 0, bytes.Repeat([]byte{byte(i)}, size)); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := tx.Vote(ctx); err != nil {
		t.Fatal(err)
	}
	last, err := tx.Finish(ctx)
	if err != nil {
		t.Fatal(err)
	}
	return last
}

func TestMain(m *testing.M) { testutil.RunWithLeakCheck(m) }

var noDeadline = time.Time{}

func contextWithTimeout(t *testing.T, d time.Duration) (context.Context, context.CancelFunc) {
	t.Helper()
	return context.WithTimeout(t.Context(), d)
}

// stallStorage is an in-memory storage whose calls a test can block. Hooks that are not atomic must
// be set before the server starts.
type stallStorage struct {
	*memstorage.Storage
	// loaded runs after a load has its result and before it returns.
	loaded atomic.Pointer[func(oid storage.OID)]
	// finished runs with the tid after a finish has completed and before it returns.
	finished atomic.Pointer[func(tid storage.TID)]
	// finishErr replaces the result of a completed finish.
	finishErr atomic.Pointer[error]
}

func newStall() *stallStorage { return &stallStorage{Storage: memstorage.New("stall")} }

func (s *stallStorage) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	rev, err := s.Storage.LoadBefore(ctx, oid, before)
	if f := s.loaded.Load(); f != nil {
		(*f)(oid)
	}
	return rev, err
}

func (s *stallStorage) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	tx, err := s.Storage.Begin(ctx, meta)
	if err != nil {
		return nil, err
	}
	return &stallTxn{tx, s}, nil
}

type stallTxn struct {
	storage.Txn
	s *stallStorage
}

func (t *stallTxn) Finish(ctx context.Context) (storage.TID, error) {
	tid, err := t.Txn.Finish(ctx)
	if f := t.s.finished.Load(); f != nil {
		(*f)(tid)
	}
	if e := t.s.finishErr.Load(); e != nil {
		return 0, *e
	}
	return tid, err
}

// gate blocks the first goroutine that reaches it, and signals its arrival.
type gate struct {
	taken   atomic.Bool
	arrived chan struct{}
	open    chan struct{}
	once    sync.Once
}

// newGate returns a gate that opens when the test ends, if not before.
func newGate(t testing.TB) *gate {
	g := &gate{arrived: make(chan struct{}), open: make(chan struct{})}
	t.Cleanup(g.release)
	return g
}

func (g *gate) pass() {
	if g.taken.CompareAndSwap(false, true) {
		close(g.arrived)
		<-g.open
	}
}

func (g *gate) release() { g.once.Do(func() { close(g.open) }) }

// pipes is a listener whose connections are pipes.
type pipes struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func (p *pipes) Accept() (net.Conn, error) {
	select {
	case nc := <-p.conns:
		return nc, nil
	case <-p.closed:
		return nil, errors.New("closed")
	}
}

func (p *pipes) Close() error {
	p.once.Do(func() { close(p.closed) })
	return nil
}

func (p *pipes) Addr() net.Addr { return &net.TCPAddr{} }

// hasPanicked reports whether the server has recovered from a panic. That leaves no state, and a client sees only a closed
// connection, as after any invalid message. TestSendLoadsThatPanicsEndsOneConnection shows that this detects one.
func (s *server) hasPanicked() bool { return strings.Contains(s.log.String(), " stack=") }
