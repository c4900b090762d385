package zeoserver

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/zeo/netio"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// Reasons for closing a connection.
var (
	errServerClosed  = errors.New("the server is closing")
	errOutOfOrder    = errors.New("invalidations arrived out of order; the client must verify its cache")
	errTimeout       = errors.New("transaction timeout")
	errTooManyConns  = errors.New("too many connections")
	errTooLong       = errors.New("message is too long")
	errUnknownMethod = errors.New("no such method")
	errAsync         = errors.New("asynchronous call failed")
)

// maxUnregisteredFrame limits the messages of a client that has not registered.
const maxUnregisteredFrame = 4 << 10

// maxEnding limits the transactions of a connection that wait to finish or abort; then the reader
// blocks. Otherwise a client that pipelines transactions could fill the memory while another client
// holds the commit lock.
const maxEnding = 16

// conn is a client connection. Its reader (see reader.go) decodes calls and runs the short ones.
// Votes run in their own goroutines, and other slow calls in lanes. A writer goroutine sends the
// contents of the outbox.
type conn struct {
	srv    *Server
	nc     net.Conn
	out    outbox
	ctx    context.Context // canceled when the connection closes
	cancel context.CancelCauseFunc

	smallLoads context.Context // ctx, for loads that have reserved no memory

	group      sync.WaitGroup // all goroutines except the first reader
	watch      readerWatch
	readerDone chan struct{} // closed when the last reader exits, unless that is the first
	ended      chan struct{} // closed when all goroutines have exited
	slots      chan struct{} // semaphore for concurrent loads
	endSlots   chan struct{} // semaphore for transactions that are ending; see maxEnding
	gcSlot     chan struct{} // semaphore for one list of iterators to drop
	slowLane   lane          // iteration and history
	blobLane   lane          // blob downloads
	finisher   finisher
	activity   activity
	ahead      clientState

	votes, finishes, scans progressSender // scans is for the slow lane

	rejection error // why the client may not register; set before serve
	overLimit bool  // only MaxConnections stands in its way; see admitOverLimit
	exempt    bool  // it does not count against MaxConnections; guarded by Server.mu

	requested *servedStorage // the storage whose suspension ends the connection; set by register, under Server.mu

	// The reader sets these fields before the connection joins the publisher. They are immutable
	// afterwards.
	credentials credentials
	encoding    zeowire.Encoding
	legacy      string // the protocol version of a client older than ZEO 5; see legacy.go
	store       *servedStorage
	readOnly    bool
	peer        *peer // nil unless the client is a gateway; see gateways.go

	// Only the reader uses these fields.
	r          reader
	txn        *txn
	upload     *upload
	exclusive  bool          // the client needs the exclusive commit lock, not the shared one
	lastRouted chan struct{} // route.settled of the latest transaction that has one

	iterators   iterators    // used only by the slow lane
	label       atomic.Value // string
	committing  atomic.Int32 // transactions between vote and end
	admitted    atomic.Int32 // transactions with route.admitted
	sendingBlob atomic.Bool  // a blob download is in progress
}

func newConn(s *Server, nc net.Conn) *conn {
	c := &conn{
		srv: s, nc: nc, readOnly: s.cfg.ReadOnly, readerDone: make(chan struct{}), ended: make(chan struct{}),
		slots: make(chan struct{}, s.cfg.MaxInFlight), endSlots: make(chan struct{}, maxEnding), gcSlot: make(chan struct{}, 1),
	}
	c.ctx, c.cancel = context.WithCancelCause(s.streams.New(loadhint.WithMemory(context.Background(), &s.records)))
	c.smallLoads = loadhint.MaxLoad(c.ctx, maxUnreserved)
	c.out.init(s.cfg.SendBufferBytes, &s.memory, netio.New(nc), c.closeSocket)
	c.votes.init(c, zeowire.VoteCall)
	c.finishes.init(c, zeowire.FinishCall)
	c.scans.init(c, zeowire.ScanCall)
	c.slowLane.init(c)
	c.blobLane.init(c)
	c.finisher.init(c)
	c.activity.init(s.cfg.Clock())
	c.iterators.init(&s.memory)
	c.watch.timer = time.AfterFunc(time.Hour, c.onStall) // the watchdog fires it
	c.watch.timer.Stop()
	c.label.Store("")
	return c
}

// close begins to close the connection. It does not block and may be called from any goroutine. The
// first reason is kept.
func (c *conn) close(reason error) {
	c.cancel(reason)
	c.out.close()
	c.closeSocket()
}

// closeAfterFlush is like close, but first sends what is queued.
func (c *conn) closeAfterFlush(reason error) {
	c.cancel(reason)
	c.out.close() // the writer drains the outbox and closes the socket
}

// closeGracefully closes the connection for a shutdown. A blob download gets flushTimeout to
// complete, because the Python client would keep a partial file and append the whole blob to it
// when it retries.
func (c *conn) closeGracefully() {
	if c.sendingBlob.Load() {
		time.AfterFunc(flushTimeout, c.closeSocket)
		return
	}
	c.closeAfterFlush(errServerClosed)
}

// blobSent ends a blob download, and closes the connection if a shutdown was waiting for it.
func (c *conn) blobSent() {
	c.sendingBlob.Store(false)
	if c.isStopping() {
		c.closeIfIdle()
	}
}

// closeIfIdle closes the connection for a shutdown, unless a transaction still needs it.
func (c *conn) closeIfIdle() {
	if l := c.link(); l != nil {
		c.store.dismissIfIdle(l.session)
	} else if c.committing.Load() == 0 {
		c.closeGracefully() // the reply to a commit may still be queued
		time.AfterFunc(flushTimeout, c.closeSocket)
	}
}

// closeSocket closes the underlying socket, because closing a TLS connection can block.
func (c *conn) closeSocket() { withoutTLS(c.nc).Close() }

func withoutTLS(nc net.Conn) net.Conn {
	if t, ok := nc.(interface{ NetConn() net.Conn }); ok {
		return t.NetConn()
	}
	return nc
}

// acquire takes a slot of a semaphore. It fails if the connection closes first.
func (c *conn) acquire(semaphore chan<- struct{}) error {
	select {
	case semaphore <- struct{}{}:
		return nil
	case <-c.ctx.Done():
		return context.Cause(c.ctx)
	}
}

// serve runs the connection until it is closed.
func (c *conn) serve() {
	defer c.activity.end()
	c.group.Go(c.write)
	if err := c.read(); errors.Is(err, errHandedOver) {
		<-c.readerDone
	} else {
		c.endReading(err)
	}
	c.watch.timer.Stop()
	c.group.Wait()
	c.iterators.close()
	c.upload.discard()
	c.out.releaseMemory()
	c.cancel(nil)
	c.nc.Close()
	c.logClose(context.Cause(c.ctx))
}

// endReading is called by the last reader. It releases the client's locks and memory immediately,
// although loads may still be in progress.
func (c *conn) endReading(reason error) {
	switch {
	case errors.Is(reason, errFlush):
		c.out.close() // the writer drains the outbox
	case c.out.tooSlow():
		c.close(errSlow)
	default:
		c.close(reason)
	}
	if c.store != nil {
		c.store.publisher.leave(c)
	}
	c.srv.memory.shrink(&c.r.memory, 0)
	c.endTransaction()
}

// errFlush closes a connection after its outbox has been sent.
var errFlush = errors.New("the answer is complete")

func (c *conn) write() {
	err := c.out.write(c.nc, c.srv.cfg.WriteTimeout)
	if err == nil {
		err = errFlush
	}
	c.close(c.writeError(err))
}

// flushDirect sends as much of the outbox as possible without blocking.
func (c *conn) flushDirect() {
	if err := c.out.flushDirect(); err != nil {
		c.close(c.writeError(err))
	}
}

// writeError converts a write error into a reason for closing the connection.
func (c *conn) writeError(err error) error {
	if c.out.tooSlow() || errors.Is(err, os.ErrDeadlineExceeded) {
		return errSlow
	}
	return err
}

// spawn runs f in a goroutine that serve waits for.
func (c *conn) spawn(method string, f func()) {
	c.group.Go(func() {
		defer c.recoverPanic(method)
		f()
	})
}

// recoverPanic confines a panic to this connection, which it closes. It must be deferred.
func (c *conn) recoverPanic(method string) {
	if p := recover(); p != nil {
		c.logger().Error("bug: method panicked", "method", method, "reason", fmt.Sprint(p), "stack", string(debug.Stack()))
		c.close(fmt.Errorf("%s failed", method))
	}
}

// read performs the handshake and then reads calls.
func (c *conn) read() error {
	handshake := sync.OnceValue(c.sendHandshake)
	if c.srv.cfg.Fresh != nil {
		c.spawn(zeowire.Register, func() { c.handshakeWhenLeader(handshake) })
	} else if err := handshake(); err != nil {
		return err
	}
	in := bufio.NewReaderSize(c.nc, 16<<10)
	frames := zeowire.NewFrameReader(in, zeowire.MaxHandshake)
	body, err := frames.Next()
	if err == nil {
		err = handshake() // a status probe may send first
	}
	if err != nil {
		return err
	}
	if err := c.identify(); err != nil {
		return err
	}
	answer, err := zeowire.ParseAnswer(body)
	if err != nil {
		return err
	}
	if answer.RUOK {
		return c.ruok()
	}
	c.encoding, c.legacy = answer.Encoding, answer.Old
	c.out.setEncoding(answer.Encoding)
	frames.SetLimit(maxUnregisteredFrame)
	first := c.encoding
	if first == zeowire.Pickle { // the first message shows whether it is Pickle2
		first = zeowire.Pickle2
	}
	c.r = reader{in: in, frames: frames, decoder: zeowire.Decoder{Encoding: first, MaxDepth: 16, MaxItems: 100}}
	return c.readCalls()
}

func (c *conn) ruok() error {
	all := make(map[string]Status)
	for name, st := range c.srv.storages() {
		if c.credentials.limit.Reaches(name) {
			all[name] = st.status(c.srv)
		}
	}
	body, err := ruok(all)
	if err != nil {
		return err
	}
	c.out.send(func(w *zeowire.Writer) error { return w.Raw(body) })
	return errFlush
}

// logger returns a logger that identifies the client. It is built on demand, because most
// connections log little.
func (c *conn) logger() *slog.Logger {
	l := c.srv.cfg.Logger.With("client", c.nc.RemoteAddr().String())
	if label, _ := c.label.Load().(string); label != "" {
		l = l.With("label", label)
	}
	return l
}

// isDisconnect reports whether reason means that the client has gone away.
func isDisconnect(reason error) bool {
	return errors.Is(reason, io.ErrUnexpectedEOF) || errors.Is(reason, syscall.ECONNRESET) || errors.Is(reason, syscall.EPIPE) ||
		errors.Is(reason, net.ErrClosed)
}

func (c *conn) logClose(reason error) {
	switch {
	case errors.Is(reason, errSlow), errors.Is(reason, errTimeout), errors.Is(reason, errOutOfOrder), errors.Is(reason, errTooLong), errors.Is(reason, errTooManyConns),
		errors.Is(reason, errDisconnected), errors.Is(reason, errLinkSilent), errors.Is(reason, errAsync):
		c.logger().Warn("client dropped", "reason", reason.Error())
	case reason == nil, errors.Is(reason, io.EOF), errors.Is(reason, errServerClosed), errors.Is(reason, context.Canceled), errors.Is(reason, errFlush),
		errors.Is(reason, errLinkEnded):
		c.logger().Debug("client disconnected")
	case c.store == nil && isDisconnect(reason): // a probe of the port
		c.logger().Debug("client disconnected", "reason", reason.Error())
	default:
		c.logger().Info("client disconnected", "reason", reason.Error())
	}
}

// laneLength is how many calls can wait in a lane before the reader blocks.
const laneLength = 256

// lane runs calls sequentially in the order of their arrival. Its goroutine starts with the first
// call and exits with the connection.
type lane struct {
	c       *conn
	started bool // used only by the reader
	jobs    chan job
}

type job struct {
	method string
	run    func()
}

func (l *lane) init(c *conn) { l.c = c }

// add queues a call. Only the reader may call it.
func (l *lane) add(method string, run func()) error {
	if l == &l.c.slowLane && len(l.jobs) == 0 {
		l.c.scans.begin()
	}
	if !l.started {
		l.started = true
		l.jobs = make(chan job, laneLength)
		l.c.group.Go(func() { l.c.runJobs(l.jobs) })
	}
	select {
	case l.jobs <- job{method, run}:
		return nil
	case <-l.c.ctx.Done():
		return context.Cause(l.c.ctx)
	}
}

// runJobs runs jobs until the connection closes.
func (c *conn) runJobs(jobs <-chan job) {
	for {
		select {
		case j := <-jobs:
			c.runJob(j)
		case <-c.ctx.Done():
			return
		}
	}
}

func (c *conn) runJob(j job) {
	defer c.recoverPanic(j.method)
	j.run()
}

// finisher runs each vote and finish immediately, like spawn, but keeps one goroutine for later
// ones. Growing the stack of a new goroutine would cost 5% of a commit.
type finisher struct {
	c        *conn
	resident atomic.Bool
	jobs     chan job // received by the resident goroutine while it is idle
}

func (f *finisher) init(c *conn) { f.c, f.jobs = c, make(chan job) }

func (f *finisher) add(method string, run func()) {
	select {
	case f.jobs <- job{method, run}:
	default:
		f.c.group.Go(func() {
			f.c.runJob(job{method, run})
			run = nil // a resident goroutine must not keep the transaction alive
			if !f.resident.Swap(true) {
				f.c.runJobs(f.jobs)
			}
		})
	}
}
