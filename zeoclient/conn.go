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

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// A connection has two goroutines. The writer sends what callers cannot write without blocking (see
// writer.go). The reader decodes messages and completes calls. The cache, the notifications and the
// last tid must be updated in the order of the server's messages, so the reader, not the caller,
// processes each reply.

const (
	// minRetainedFrame is the size from which a reply's frame is handed to the caller instead of
	// being copied.
	minRetainedFrame = 32 << 10
)

// call is a request that awaits its reply.
type call struct {
	id   int64
	name string
	// decode processes the reply in the reader and must not block. Its argument is valid only
	// during the call; see conn.retain. If decode is nil, any reply is accepted.
	decode func(zeowire.Value) error
	// onReply, if not nil, runs in the reader after decode, or with the server's exception. It must
	// not block.
	onReply func(error)
	// persistent keeps the call registered after its caller gives up, because the reply has effects
	// of its own.
	persistent bool
	sent       bool // used only by the caller
	// mayQueue means that the server may hold the call until other transactions end.
	mayQueue bool
	// received is conn.received when the call was made.
	received uint64
	// extraTime is how long the server may work on the call in addition to the timeout. The Python
	// server is single-threaded and answers nothing meanwhile.
	extraTime time.Duration
	// See progress.go.
	caller       atomic.Pointer[deadline.Progress]
	progressedAt atomic.Int64 // in ns since conn.connected, or 0

	done chan struct{} // closed when err is set; nil for a startedLoad
	err  error         // an *exceptionError, or why the connection closed
	load *startedLoad  // set if the call is an asynchronous load
}

// conn is a connection to a server. Once it has failed, it is never used again.
type conn struct {
	server       string
	nc           net.Conn
	raw          net.Conn // nc without TLS; closing it does not block
	encoding     zeowire.Encoding
	timeout      time.Duration    // for calls and writes
	closeTimeout time.Duration    // how long close waits for the server
	events       eventSink        // called by the reader
	tap          gatewayproto.Tap // nil unless a gateway uses the connection; see gateway.go
	readOnly     bool             // immutable once connected
	info         serverInfo       // immutable once connected

	reportedLast storage.TID   // the reply to register; immutable once connected
	priorLast    storage.TID   // the last tid seen on earlier connections; immutable once connected
	phantom      atomic.Uint64 // a reported last tid that is not in the log, or 0; see log_end.go
	logEnd       atomic.Uint64 // the real end of the log; set before phantom

	blobRecord atomic.Pointer[[]byte] // the encoded record for which a probe last found a blob

	// See iterate_release.go.
	skipping  chan struct{} // a semaphore
	earlyEnds earlyEnds

	ids           atomic.Int64
	blobChunks    atomic.Uint64 // counts the chunks of downloads
	received      atomic.Uint64 // counts frames, and chunks of large frames
	chunksWritten atomic.Uint64 // chunks of large writes that the socket has accepted
	bytesQueued   atomic.Uint64
	bytesWritten  atomic.Uint64
	lastChunkAt   atomic.Int64 // arrival of the last chunk of an incomplete frame, in ns since connected, or 0
	connected     time.Time
	lastContact   atomic.Int64  // arrival of the last frame or chunk, in Unix ns
	expectedInfos atomic.Int64  // info messages that this client's finishes will cause
	seen          atomic.Uint64 // the greatest tid announced by the server; written only by the reader
	listsAll      atomic.Bool   // its invalidations are known to name all changed objects; see unlisted.go
	dropsBlobs    atomic.Bool   // the server does not support early uploads
	frameRetained bool          // the current frame belongs to decode; used only by the reader
	cacheEpoch    uint64        // the cache's epoch at connect time; used only by the reader

	changes loadhint.Signal // raised with each announcement, and when the connection ends
	// preRegisterTID is the last invalidation that arrived before the reply to register. Only the
	// reader uses it and registered.
	preRegisterTID storage.TID
	registered     bool
	in             *bufio.Reader        // the reader's input
	unflushed      []storage.LoadAnswer // completed asynchronous loads; used only by the reader

	mu        sync.Mutex // guards the fields below
	calls     map[int64]*call
	downloads map[blobKey]*download
	output                      // see writer.go
	watchdog  *pausetimer.Timer // times out asynchronous loads; nil if there are none
	idle      chan struct{}     // if not nil, closed when no calls remain
	slowCalls int               // calls with extraTime in progress, including abandoned ones
	busyUntil time.Time         // when their extra time ends
	err       error             // why the connection closed

	wake chan struct{} // wakes the writer; capacity 1
	done chan struct{} // closed when err is set
	wg   sync.WaitGroup
}

// eventSink receives the events of a connection's reader, in order.
type eventSink interface {
	invalidated(c *conn, tid storage.TID, oids []storage.OID)
	packed() // the storage may have been packed
}

// newCall creates a call without sending it.
func (c *conn) newCall(name string, decode func(zeowire.Value) error) *call {
	return &call{id: c.ids.Add(1), name: name, decode: decode, received: c.received.Load(), done: make(chan struct{})}
}

// encode appends the request to w.
func (k *call) encode(w *zeowire.Writer, args ...zeowire.Value) error {
	return w.Message(zeowire.Call(zeowire.IntID(k.id), k.name, args...))
}

// recheckInterval is how often an overdue call checks whether its request is still being sent, or a
// large message is still arriving.
const recheckInterval = time.Second

// wait waits for the reply to k, at most for the connection's timeout. To allow for slow links, the
// timeout restarts once the request has been sent completely, and after a large message has
// arrived, since that may be the reply.
func (c *conn) wait(ctx context.Context, k *call) error {
	k.follow(ctx)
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
		switch left := max(c.busyFor(), c.leftAfterProgress(k)); {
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
		c.fail(err) // the server has been silent throughout, so fail the other calls too
	}
	return err
}

// waitLong is like wait, but has no timeout as long as the server answers pings.
func (c *conn) waitLong(ctx context.Context, k *call) error {
	k.follow(ctx)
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

// forget makes the reader discard the reply to k.
func (c *conn) forget(k *call) {
	if k.persistent || k.extraTime > 0 {
		return
	}
	c.mu.Lock()
	c.removeLocked(k.id)
	c.mu.Unlock()
}

// busyFor returns how much longer the server may be busy with slow calls.
func (c *conn) busyFor() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.slowCalls == 0 {
		return 0
	}
	return time.Until(c.busyUntil)
}

// receivingLarge reports whether a large message is arriving.
func (c *conn) receivingLarge() bool {
	last := c.lastChunkAt.Load()
	return last != 0 && time.Since(c.connected)-time.Duration(last) < c.timeout
}

// addSlowCallLocked records a call with extraTime. The server runs such calls sequentially.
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

// drain waits until no calls are in progress, the connection's timeout expires, or one of the
// channels is closed.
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

// request makes a call and returns the result of decode.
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

// retain returns b, or a copy if needed, so that it stays valid after decode returns.
func (c *conn) retain(b []byte) []byte {
	if c.frameRetained {
		return b
	}
	return bytes.Clone(b)
}

// A failed connection is closed immediately. Any other is closed gracefully: the client fails its
// calls, closes its write side, and reads until EOF, for at most closeTimeout. Closing while the
// server is still sending, for example the size after a pack, would reset the connection, which the
// Python server logs as an error that alarms operators.

// failure returns why the connection closed, or nil if it is open.
func (c *conn) failure() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// fail closes the connection immediately and fails all its calls.
func (c *conn) fail(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.failLocked(err)
}

func (c *conn) failLocked(err error) {
	if c.terminateLocked(err) {
		_ = c.raw.Close() // err already has the reason
	}
}

// terminateLocked fails all calls. It returns false if the connection was already closed.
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
	c.changes.Raise()
	return true
}

func (c *conn) isClosed() bool {
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

// spawn runs f in a goroutine that close waits for. It returns false, without running f, if the
// connection is closed.
func (c *conn) spawn(f func()) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return false
	}
	c.wg.Go(f)
	return true
}

// close closes the connection gracefully and waits for its goroutines. It may be called repeatedly,
// and after fail.
func (c *conn) close(err error) {
	c.mu.Lock()
	first := c.terminateLocked(err)
	c.mu.Unlock()
	if first {
		limit := time.AfterFunc(c.closeTimeout, func() { _ = c.raw.Close() })
		defer limit.Stop()
		half, ok := c.nc.(interface{ CloseWrite() error }) // for TLS, this sends close_notify
		if !ok || half.CloseWrite() != nil {
			_ = c.raw.Close()
		}
	}
	c.wg.Wait() // the reader exits at EOF
	_ = c.raw.Close()
}

// discardInput reads until EOF during a graceful close.
func (c *conn) discardInput() {
	_, _ = io.Copy(io.Discard, c.nc) // close limits the time
}

// heartbeatsPerTimeout is how many pings are sent within Options.SilenceTimeout.
const heartbeatsPerTimeout = 3

// heartbeat pings the server and fails the connection if it stays silent. It counts ticks rather
// than time, so that a process that was paused first reads what arrived meanwhile.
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
			return // the connection has closed
		}
		select {
		case <-c.done:
			return
		case <-ticker.C:
		}
	}
}
