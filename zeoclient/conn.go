package zeoclient

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/pausetimer"
	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// A connection has two goroutines. The writer writes what callers cannot write at once
// themselves, see writer.go. The reader decodes messages and completes calls. What must
// happen in the order of the server's messages (the cache, the notifications, the
// last tid seen) happens in the reader: a reply is taken there, not by its caller.

const (
	// minRetainedFrame is the length from which on a reply's frame is kept, instead of the
	// data in it being copied.
	minRetainedFrame = 32 << 10
)

// call is a request that waits for its reply.
type call struct {
	id   int64
	name string
	// decode reads the reply, in the reader's goroutine: it must not wait. What it is
	// given is valid during the call only, see conn.own. nil: any reply will do.
	decode func(zeowire.Value) error
	// onReply is called after take, or with the server's exception, likewise. May be nil.
	onReply func(error)
	// persistent calls stay known when their caller gives up: their reply needs an answer.
	persistent bool
	sent       bool // the caller's
	// mayQueue says that the server may let the call wait for others' transactions.
	mayQueue bool
	// received is how many frames had come when it was made.
	received uint64
	// extraTime is how long the server may need for it beyond the timeout. It answers nobody
	// meanwhile: a Python server has one thread.
	extraTime time.Duration

	done chan struct{} // closed when err is set; nil for a startedLoad
	err  error         // an *exceptionError, or the connection's end
	load *startedLoad  // what this is the call of, if it is one
}

// conn is one connection. It never comes back once it has failed.
type conn struct {
	server       string
	nc           net.Conn
	raw          net.Conn // nc without its TLS: closing that does not wait
	encoding     zeowire.Encoding
	timeout      time.Duration // of calls and writes
	closeTimeout time.Duration // how long close waits for the server
	events       eventSink     // called by the reader
	readOnly     bool          // registered so; immutable once connected
	info         serverInfo    // likewise

	reportedLast storage.TID   // what the server answered to register; immutable once connected
	priorLast    storage.TID   // what earlier connections had told of; likewise
	phantom      atomic.Uint64 // a last tid of the server that its log does not have, 0: none
	logEnd       atomic.Uint64 // where the log ends then; set before phantom

	ids           atomic.Int64
	received      atomic.Uint64 // frames, and pieces of long ones, received
	chunksWritten atomic.Uint64 // pieces of long writes that the system has taken
	bytesQueued   atomic.Uint64 // bytes that were to be written
	bytesWritten  atomic.Uint64 // those of them that the system has taken
	lastChunkAt   atomic.Int64  // when the last piece of a long frame came that has not ended yet, in ns since began; 0: there is none
	connected     time.Time     // when the connection was made
	lastContact   atomic.Int64  // when the last one came, in ns since 1970
	expectedInfos atomic.Int64  // messages with sizes that finishes of ours will cause
	seen          atomic.Uint64 // the greatest tid of the reader's stream; set by the reader only
	dropsBlobs    atomic.Bool   // the server has no place for a blob without a transaction, see blob_upload.go
	frameRetained bool          // the current frame is left to take; the reader's
	cacheEpoch    uint64        // of the cache, when the connection was made; the reader's
	// preRegisterTID is the last transaction that the server told of before it answered register;
	// the reader's, as is registered.
	preRegisterTID storage.TID
	registered     bool
	in             *bufio.Reader        // what the reader reads
	unflushed      []storage.LoadAnswer // answered, see load.go; the reader's

	mu        sync.Mutex // guards the fields below
	calls     map[int64]*call
	downloads map[blobKey]*download
	output                      // see writer.go
	watchdog  *pausetimer.Timer // of started loads; nil: there are none
	idle      chan struct{}     // closed when no call waits any more; nil: nobody wants to know
	slowCalls int               // calls with work under way, also those that were given up
	busyUntil time.Time         // until when that may take, if there are any
	err       error             // why it ended

	wake chan struct{} // one slot: there is something for the writer
	done chan struct{} // closed when err is set
	wg   sync.WaitGroup
}

// eventSink is told what a connection's reader sees, in its order.
type eventSink interface {
	invalidated(c *conn, tid storage.TID, oids []storage.OID)
	packed() // perhaps
}

// newCall makes a call; send sends it.
func (c *conn) newCall(name string, decode func(zeowire.Value) error) *call {
	return &call{id: c.ids.Add(1), name: name, decode: decode, received: c.received.Load(), done: make(chan struct{})}
}

// encode appends the request to w.
func (k *call) encode(w *zeowire.Writer, args ...zeowire.Value) error {
	return w.Message(zeowire.Call(zeowire.IntID(k.id), k.name, args...))
}

// recheckInterval is how often a call that is late looks whether all that was sent before it, or a long
// message of the server, is on its way still.
const recheckInterval = time.Second

// wait waits for a call that was sent, at most the connection's timeout. Over a slow line that
// begins when what was sent is gone, and again when a long message has come, which may be the
// answer.
func (c *conn) wait(ctx context.Context, k *call) error {
	sent, slow := c.bytesQueued.Load(), false
	timer := pausetimer.NewTimer(c.timeout)
	defer timer.Stop()
	for late := false; !late; {
		select {
		case <-k.done:
			return k.err
		case <-ctx.Done():
			c.forget(k)
			return ctx.Err()
		case <-timer.C:
		}
		switch left := c.busyFor(); {
		case left > 0:
			timer.Reset(left)
		case c.bytesWritten.Load() < sent || c.receivingLarge():
			slow = true
			timer.Reset(min(recheckInterval, c.timeout))
		case slow:
			slow = false
			timer.Reset(c.timeout)
		default:
			late = true
		}
	}
	c.forget(k)
	err := &TimeoutError{Server: c.server, Call: k.name, After: c.timeout}
	if c.received.Load() == k.received && !k.mayQueue {
		c.fail(err) // not a word since then: it is dead, and others need not find out again
	}
	return err
}

// waitLong is wait without a timeout: the server must only answer pings meanwhile.
func (c *conn) waitLong(ctx context.Context, k *call) error {
	ticker := time.NewTicker(c.timeout)
	defer ticker.Stop()
	for {
		select {
		case <-k.done:
			return k.err
		case <-ctx.Done():
			c.forget(k)
			return ctx.Err()
		case <-ticker.C:
		}
		if _, err := request(ctx, c, zeowire.Ping, ignoreReply); err != nil {
			c.forget(k)
			return err
		}
	}
}

// forget drops the reply of a call when it comes.
func (c *conn) forget(k *call) {
	if k.persistent || k.extraTime > 0 {
		return
	}
	c.mu.Lock()
	c.removeLocked(k.id)
	c.mu.Unlock()
}

// busyFor is for how much longer the server may be at work on what it was asked for.
func (c *conn) busyFor() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.slowCalls == 0 {
		return 0
	}
	return time.Until(c.busyUntil)
}

// receivingLarge tells whether a long message of the server is on its way.
func (c *conn) receivingLarge() bool {
	last := c.lastChunkAt.Load()
	return last != 0 && time.Since(c.connected)-time.Duration(last) < c.timeout
}

// addSlowCallLocked notes that a call with work was sent: the server does one after the other.
func (c *conn) addSlowCallLocked(k *call) {
	if now := time.Now(); c.slowCalls == 0 || c.busyUntil.Before(now) {
		c.busyUntil = now
	}
	c.slowCalls++
	c.busyUntil = c.busyUntil.Add(k.extraTime)
}

func (c *conn) removeLocked(id int64) {
	if k := c.calls[id]; k != nil && k.extraTime > 0 {
		c.slowCalls--
	}
	delete(c.calls, id)
	if c.idle != nil && len(c.calls) == 0 {
		close(c.idle)
		c.idle = nil
	}
}

// drain waits until the calls under way have ended, at most the connection's timeout
// and until one of the channels is closed.
func (c *conn) drain(closes, lost <-chan struct{}) {
	c.mu.Lock()
	if c.err != nil || len(c.calls) == 0 {
		c.mu.Unlock()
		return
	}
	idle := make(chan struct{})
	c.idle = idle
	c.mu.Unlock()
	timer := pausetimer.NewTimer(c.timeout)
	defer timer.Stop()
	select {
	case <-idle:
	case <-c.done:
	case <-timer.C:
	case <-closes:
	case <-lost:
	}
}

// request makes a call and returns what take makes of its reply.
func request[T any](ctx context.Context, c *conn, name string, decode func(zeowire.Value) (T, error), args ...zeowire.Value) (T, error) {
	var reply, none T
	k := c.newCall(name, func(v zeowire.Value) (err error) {
		reply, err = decode(v)
		return err
	})
	if err := c.start(ctx, k, args...); err != nil {
		return none, err
	}
	if err := c.wait(ctx, k); err != nil {
		return none, err
	}
	return reply, nil
}

func ignoreReply(zeowire.Value) (struct{}, error) { return struct{}{}, nil }

// start sends a single call.
func (c *conn) start(ctx context.Context, k *call, args ...zeowire.Value) error {
	return c.send(ctx, func(w *zeowire.Writer) error {
		return k.encode(w, args...)
	}, k)
}

// retain returns b for the caller of take to keep.
func (c *conn) retain(b []byte) []byte {
	if c.frameRetained {
		return b
	}
	return bytes.Clone(b)
}

// A connection that has failed is closed at once. One that is not needed any more ends
// gently: its calls end, the server is told that nothing more comes, and what it still
// sends is read to the end, within a second. If it were closed while the server sends,
// sizes after a pack for example, the system would reset it, which Python's server logs
// as an error; and operators look at errors.

// failure returns why the connection ended, nil if it has not.
func (c *conn) failure() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// fail ends the connection and all its calls.
func (c *conn) fail(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.failLocked(err)
}

func (c *conn) failLocked(err error) {
	if c.terminateLocked(err) {
		_ = c.raw.Close() // it is over anyway, and err says why
	}
}

// terminateLocked ends all calls. False means that the connection has ended before.
func (c *conn) terminateLocked(err error) bool {
	if c.err != nil {
		return false
	}
	if v, ok := errors.AsType[violation](err); ok {
		err = &ProtocolError{Server: c.server, Reason: string(v)}
	}
	if _, typed := errors.AsType[*ProtocolError](err); !typed && !errors.Is(err, storage.ErrClosed) {
		err = &DisconnectedError{Server: c.server, Err: err}
	}
	c.err = err
	var loads []*startedLoad
	for _, k := range c.calls {
		if k.load != nil {
			loads = append(loads, k.load)
			continue
		}
		k.err = err
		close(k.done)
	}
	if len(loads) > 0 {
		c.wg.Go(func() { failLoads(loads, err) })
	}
	if c.watchdog != nil {
		c.watchdog.Stop()
	}
	for _, d := range c.downloads {
		d.end(err)
	}
	c.calls, c.downloads = nil, nil
	close(c.done)
	return true
}

// isClosed tells whether the connection has ended.
func (c *conn) isClosed() bool {
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

// spawn runs f in a goroutine that close waits for, unless the connection has ended.
func (c *conn) spawn(f func()) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return false
	}
	c.wg.Go(f)
	return true
}

// close ends the connection gently and waits for its goroutines. It may be called again,
// and after fail.
func (c *conn) close(err error) {
	c.mu.Lock()
	first := c.terminateLocked(err)
	c.mu.Unlock()
	if first {
		limit := time.AfterFunc(c.closeTimeout, func() { _ = c.raw.Close() })
		defer limit.Stop()
		half, ok := c.nc.(interface{ CloseWrite() error }) // of TLS, too: it says goodbye
		if !ok || half.CloseWrite() != nil {
			_ = c.raw.Close()
		}
	}
	c.wg.Wait() // the reader's end is that of what the server sends
	_ = c.raw.Close()
}

// discardInput reads what the server still sends, for the reader of a connection that ends.
func (c *conn) discardInput() {
	_, _ = io.Copy(io.Discard, c.nc) // close bounds it
}

// heartbeatsPerTimeout is how often, within Options.SilenceTimeout, a connection is looked at and the server
// asked for a sign.
const heartbeatsPerTimeout = 3

// heartbeat ends the connection when the server is silent for too long. Only looks count, not time:
// a process that was stopped for a while finds what came meanwhile.
func (c *conn) heartbeat(timeout time.Duration) {
	ticker := time.NewTicker(timeout / heartbeatsPerTimeout)
	defer ticker.Stop()
	var last uint64
	for silent := 0; ; silent++ {
		if now := c.received.Load() + c.chunksWritten.Load(); now != last {
			last, silent = now, 0
		}
		if silent == heartbeatsPerTimeout {
			c.fail(&TimeoutError{Server: c.server, Call: "heartbeat", After: timeout})
			return
		}
		ping := c.newCall(zeowire.Ping, nil)
		err := c.post(func(w *zeowire.Writer) error {
			return ping.encode(w)
		}, ping)
		if err != nil {
			return // it has ended
		}
		select {
		case <-c.done:
			return
		case <-ticker.C:
		}
	}
}
