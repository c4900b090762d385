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

	"github.com/zeoraid/raidstorage/internal/netio"
	"github.com/zeoraid/raidstorage/internal/zeowire"
)

// Reasons why a connection ends.
var (
	errServerClosed  = errors.New("the server is closing")
	errOutOfOrder    = errors.New("invalidations arrived out of order; the client must verify its cache")
	errTimeout       = errors.New("transaction timeout")
	errTooManyConns  = errors.New("too many connections")
	errTooLong       = errors.New("message is too long")
	errUnknownMethod = errors.New("no such method")
	errAsync         = errors.New("asynchronous call failed")
)

// maxUnregisteredFrame is the longest message of a client that has not registered.
const maxUnregisteredFrame = 4 << 10

// maxEnding is how many transactions of a connection may be waiting for their end,
// each with what it has staged, before the reader waits.
const maxEnding = 16

// conn is one connection. Its reader, see reader.go, reads messages and runs the short
// methods; votes run in goroutines of their own, and what may take long in lanes. A
// writer sends what is in the outbox.
type conn struct {
	srv    *Server
	nc     net.Conn
	out    outbox
	ctx    context.Context // ends with the connection
	cancel context.CancelCauseFunc

	group      sync.WaitGroup // all goroutines of the connection but the first reader
	watch      readerWatch    // of the reader
	readerDone chan struct{}  // closed when the last reader has ended, if it was not the first one
	slots      chan struct{}  // for loads
	endSlots   chan struct{}  // for transactions that are ending while others begin
	gcSlot     chan struct{}  // for a list of iterators to drop
	slowLane   lane           // iteration, history: in order
	blobLane   lane           // one blob at a time
	finisher   finisher

	rejection error // why it may not register, set before it begins

	// Set by the reader, before the connection joins the order, and not changed then.
	encoding zeowire.Encoding
	legacy   string // the protocol of a client from before ZEO 5, see legacy.go
	store    *servedStorage
	readOnly bool

	// The reader's own.
	r         reader
	txn       *txn
	upload    *upload
	exclusive bool // no promises for it: the client wants the turn with its votes

	iterators   iterators    // the slow lane's own
	label       atomic.Value // string
	committing  atomic.Int32 // transactions between vote and end
	sendingBlob atomic.Bool  // a blob is on its way to the client
}

func newConn(s *Server, nc net.Conn) *conn {
	c := &conn{
		srv: s, nc: nc, readOnly: s.cfg.ReadOnly, readerDone: make(chan struct{}),
		slots: make(chan struct{}, s.cfg.MaxInFlight), endSlots: make(chan struct{}, maxEnding), gcSlot: make(chan struct{}, 1),
	}
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	c.out.init(s.cfg.SendBufferBytes, &s.memory, netio.New(nc), c.closeSocket)
	c.slowLane.init(c)
	c.blobLane.init(c)
	c.finisher.init(c)
	c.iterators.init(&s.memory)
	c.watch.timer = time.AfterFunc(time.Hour, c.onStall) // runs when there is something to look at
	c.watch.timer.Stop()
	c.label.Store("")
	return c
}

// close ends the connection soon. It does not wait, and may be called from anywhere;
// the first reason counts.
func (c *conn) close(reason error) {
	c.cancel(reason)
	c.out.close()
	c.closeSocket()
}

// closeAfterFlush is close when what is queued was sent.
func (c *conn) closeAfterFlush(reason error) {
	c.cancel(reason)
	c.out.close() // the writer goes on to close
}

// closeGracefully ends the connection as the server ends. A blob on its way is sent before, if that takes no longer than
// flushTimeout: ZEO's client would keep the part that it has, and put all of it behind that when it asks again.
func (c *conn) closeGracefully() {
	if c.sendingBlob.Load() {
		time.AfterFunc(flushTimeout, c.closeSocket)
		return
	}
	c.closeAfterFlush(errServerClosed)
}

// blobSent follows a blob.
func (c *conn) blobSent() {
	c.sendingBlob.Store(false)
	if c.srv.isStopping() && c.committing.Load() == 0 {
		c.closeGracefully()
	}
}

// closeSocket closes the connection at once: the close of a TLS connection may wait to say
// goodbye, so it closes what is below it.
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

// serve is the connection's life.
func (c *conn) serve() {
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

// endReading is for the last reader: nothing more comes from the client, and what it
// holds is given back at once, although loads may still be under way.
func (c *conn) endReading(reason error) {
	switch {
	case errors.Is(reason, errFlush):
		c.out.close() // the writer sends what is there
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

// errFlush ends a connection after what is queued was sent.
var errFlush = errors.New("the answer is complete")

func (c *conn) write() {
	err := c.out.write(c.nc, c.srv.cfg.WriteTimeout)
	if err == nil {
		err = errFlush
	}
	c.close(c.writeError(err))
}

// flushDirect sends what is in the outbox, as far as that is possible without waiting.
func (c *conn) flushDirect() {
	if err := c.out.flushDirect(); err != nil {
		c.close(c.writeError(err))
	}
}

// writeError is the reason of a connection's end that a write ended with.
func (c *conn) writeError(err error) error {
	if c.out.tooSlow() || errors.Is(err, os.ErrDeadlineExceeded) {
		return errSlow
	}
	return err
}

// spawn runs f in a goroutine that the end of the connection waits for.
func (c *conn) spawn(method string, f func()) {
	c.group.Go(func() {
		defer c.recoverPanic(method)
		f()
	})
}

// recoverPanic turns a panic, a bug, into the end of this connection only.
func (c *conn) recoverPanic(method string) {
	if p := recover(); p != nil {
		c.logger().Error("bug: method panicked", "method", method, "reason", fmt.Sprint(p), "stack", string(debug.Stack()))
		c.close(fmt.Errorf("%s failed", method))
	}
}

// read does the handshake and reads calls.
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
		err = handshake() // some speak first, to ask how the server is
	}
	if err != nil {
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
	if first == zeowire.Pickle { // or Pickle2: the first message tells
		first = zeowire.Pickle2
	}
	c.r = reader{in: in, frames: frames, decoder: zeowire.Decoder{Encoding: first, MaxDepth: 16, MaxItems: 100}}
	return c.readCalls()
}

func (c *conn) ruok() error {
	body, err := ruok(c.srv.Status())
	if err != nil {
		return err
	}
	c.out.send(func(w *zeowire.Writer) error { return w.Raw(body) })
	return errFlush
}

// logger names the client. It is made when needed: most connections log little.
func (c *conn) logger() *slog.Logger {
	l := c.srv.cfg.Logger.With("client", c.nc.RemoteAddr().String())
	if label, _ := c.label.Load().(string); label != "" {
		l = l.With("label", label)
	}
	return l
}

// isDisconnect tells whether a client has gone away, in whatever way.
func isDisconnect(reason error) bool {
	return errors.Is(reason, io.ErrUnexpectedEOF) || errors.Is(reason, syscall.ECONNRESET) || errors.Is(reason, syscall.EPIPE) ||
		errors.Is(reason, net.ErrClosed)
}

func (c *conn) logClose(reason error) {
	switch {
	case errors.Is(reason, errSlow), errors.Is(reason, errTimeout), errors.Is(reason, errOutOfOrder), errors.Is(reason, errTooLong), errors.Is(reason, errTooManyConns):
		c.logger().Warn("client dropped", "reason", reason.Error())
	case reason == nil, errors.Is(reason, io.EOF), errors.Is(reason, errServerClosed), errors.Is(reason, context.Canceled), errors.Is(reason, errFlush):
		c.logger().Debug("client disconnected")
	case c.store == nil && isDisconnect(reason): // a probe that wants to know whether somebody listens
		c.logger().Debug("client disconnected", "reason", reason.Error())
	default:
		c.logger().Info("client disconnected", "reason", reason.Error())
	}
}

// laneLength is how many calls wait in a lane before the reader waits.
const laneLength = 256

// lane runs calls one after the other, in the order in which they came, in a
// goroutine that starts with the first one and ends with the connection.
type lane struct {
	c       *conn
	started bool // the reader's own
	jobs    chan job
}

type job struct {
	method string
	run    func()
}

func (l *lane) init(c *conn) { l.c = c }

// add queues a call; it is for the reader.
func (l *lane) add(method string, run func()) error {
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

// runJobs runs jobs until the connection ends.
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

// finisher runs each call at once, as spawn does. One of its goroutines stays for later calls, since a
// new one has to grow its stack first, which is a twentieth of the work for a commit.
type finisher struct {
	c        *conn
	resident atomic.Bool
	jobs     chan job // taken by the one that stays, while it is free
}

func (f *finisher) init(c *conn) { f.c, f.jobs = c, make(chan job) }

func (f *finisher) add(method string, run func()) {
	select {
	case f.jobs <- job{method, run}:
	default:
		f.c.group.Go(func() {
			f.c.runJob(job{method, run})
			run = nil // the closure would keep its transaction for as long as the goroutine stays
			if !f.resident.Swap(true) {
				f.c.runJobs(f.jobs)
			}
		})
	}
}
