package zeoclient

import (
	"context"
	"errors"
	"os"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/internal/zeo/netio"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// Callers append their frames to a queue. If no write is in progress, the caller itself writes as
// much of the queue as the socket accepts without blocking; otherwise the write in progress picks
// the frames up. Concurrent calls thus share a write, a single call wakes no goroutine, and no
// caller blocks on a server that does not read. The writer goroutine sends the remainder, with a
// deadline.

const (
	// maxWaiting is how many bytes may be queued before callers block.
	maxWaiting = 4 << 20
	// maxDirectWrites limits the writes that one caller makes for others before it wakes the
	// writer.
	maxDirectWrites = 4
	// writeChunk is the size of one write, and so the unit in which progress is seen.
	writeChunk = 256 << 10
	// keepAlive is the interval of the messages that keep firewalls from dropping an idle
	// connection. The Python client sends them too.
	keepAlive = time.Minute
	// lastRepliesTimeout is how long the reader may take to reach the end of a closed connection.
	lastRepliesTimeout = 2 * time.Second
)

// output is the send queue of a connection. It is guarded by conn.mu.
type output struct {
	out     *zeowire.Writer // frames that are not being written yet
	spare   *zeowire.Writer // nil during a write
	partial *zeowire.Writer // a partly written buffer for the writer; spare is then nil
	sent    int             // bytes of partial that have been written
	drained chan struct{}   // if not nil, closed when out is taken
	direct  *netio.Direct   // for nonblocking writes; nil if the connection has none
}

// send queues the frames that fill encodes, contiguously, and registers calls for their replies. It
// blocks while the queue is full.
func (c *conn) send(ctx context.Context, fill func(*zeowire.Writer) error, calls ...*call) error {
	for {
		c.mu.Lock()
		if c.err != nil {
			defer c.mu.Unlock()
			return c.err
		}
		if c.out.Len() <= maxWaiting {
			break
		}
		if c.drained == nil {
			c.drained = make(chan struct{})
		}
		room := c.drained
		c.mu.Unlock()
		select {
		case <-room:
		case <-c.done:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	defer c.mu.Unlock()
	return c.queueLocked(fill, calls)
}

// post is like send, but never blocks. It is for small messages.
func (c *conn) post(fill func(*zeowire.Writer) error, calls ...*call) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return c.err
	}
	return c.queueLocked(fill, calls)
}

func (c *conn) queueLocked(fill func(*zeowire.Writer) error, calls []*call) error {
	before := c.out.Len()
	if err := fill(c.out); err != nil {
		if c.out.Len() != before { // a partial sequence is already queued
			c.failLocked(err)
		}
		return err
	}
	c.bytesQueued.Add(uint64(c.out.Len() - before))
	for _, k := range calls {
		c.calls[k.id] = k
		k.sent = true
		if k.extraTime > 0 {
			c.addSlowCallLocked(k)
		}
	}
	c.pushLocked()
	return nil
}

// pushLocked writes the queue without blocking, unless a write is in progress. It releases mu
// during the write.
func (c *conn) pushLocked() {
	for turn := 0; c.err == nil && c.spare != nil && c.out.Len() > 0; turn++ {
		if c.direct == nil || turn == maxDirectWrites {
			c.wakeWriter()
			return
		}
		w := c.takeLocked()
		c.mu.Unlock()
		n, err := c.direct.TryWrite(w.Bytes())
		c.mu.Lock()
		c.bytesWritten.Add(uint64(n))
		if err != nil {
			c.writeFailedLocked(err)
			return
		}
		if n < w.Len() {
			c.partial, c.sent = w, n
			c.wakeWriter()
			return
		}
		c.writtenLocked(w)
	}
}

// writeFailedLocked fails the connection. If the server has closed it, the reader first gets the replies that have
// arrived: a server that shuts down closes right after its reply to a finish, whose outcome must not become unknown.
func (c *conn) writeFailedLocked(err error) {
	if errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET) {
		time.AfterFunc(lastRepliesTimeout, func() { c.fail(err) })
	} else {
		c.failLocked(err)
	}
}

// takeLocked takes the queue. The caller must write it.
func (c *conn) takeLocked() *zeowire.Writer {
	w := c.out
	c.out, c.spare = c.spare, nil
	if c.drained != nil {
		close(c.drained)
		c.drained = nil
	}
	return w
}

// writtenLocked recycles a buffer that has been written.
func (c *conn) writtenLocked(w *zeowire.Writer) {
	w.Reset()
	c.spare = w
}

func (c *conn) wakeWriter() {
	select {
	case c.wake <- struct{}{}:
	default: // a wakeup is already pending
	}
}

// write is the writer goroutine. It exits when the connection closes.
func (c *conn) write() {
	ticker := time.NewTicker(keepAlive)
	defer ticker.Stop()
	for {
		select {
		case <-c.done:
			return
		case <-ticker.C:
			_ = c.post(func(w *zeowire.Writer) error { return w.Message(zeowire.KeepAlive()) })
		case <-c.wake:
		}
		if err := c.writePending(); err != nil {
			c.mu.Lock()
			c.writeFailedLocked(err)
			c.mu.Unlock()
			return
		}
	}
}

// writePending writes until the queue is empty or a caller is writing it.
func (c *conn) writePending() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		w, from := c.partial, c.sent
		c.partial, c.sent = nil, 0
		if w == nil {
			if c.spare == nil || c.out.Len() == 0 {
				return nil
			}
			w = c.takeLocked()
		}
		c.mu.Unlock()
		err := c.flush(w.Bytes()[from:])
		c.mu.Lock()
		if err != nil {
			return err
		}
		c.writtenLocked(w)
	}
}

// flush writes frames in chunks, each within the timeout. A server that neither reads for that long
// nor is busy with a slow call is considered dead.
func (c *conn) flush(frames []byte) error {
	for len(frames) > 0 {
		// A deadline on the socket would also expire while this process is paused.
		timer := pausetimer.AfterFunc(c.timeout+max(c.busyFor(), 0), func() { _ = c.nc.SetWriteDeadline(time.Now()) })
		n, err := c.nc.Write(frames[:min(len(frames), writeChunk)])
		if !timer.Stop() && err == nil {
			err = os.ErrDeadlineExceeded
		}
		c.bytesWritten.Add(uint64(n))
		if err != nil {
			return err
		}
		if frames = frames[n:]; len(frames) > 0 { // the last chunk proves nothing, because it fits in the socket buffer
			c.chunksWritten.Add(1)
		}
	}
	return nil
}

// asyncCall returns a function that encodes a call without a reply.
func asyncCall(name string, args ...zeowire.Value) func(*zeowire.Writer) error {
	return func(w *zeowire.Writer) error { return w.Message(zeowire.AsyncCall(name, args...)) }
}

func emptyBegin(id int64) func(*zeowire.Writer) error {
	return asyncCall(zeowire.TPCBegin, zeowire.Int(id), zeowire.Bytes(nil), zeowire.Bytes(nil), zeowire.Dict(), zeowire.None(), zeowire.Text(" "))
}

// encodeAll runs steps until one fails.
func encodeAll(w *zeowire.Writer, steps ...func(*zeowire.Writer) error) error {
	for _, step := range steps {
		if err := step(w); err != nil {
			return err
		}
	}
	return nil
}
