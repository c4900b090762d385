package zeoclient

import (
	"context"
	"os"
	"time"

	"github.com/zeoraid/raidstorage/internal/netio"
	"github.com/zeoraid/raidstorage/internal/pausetimer"
	"github.com/zeoraid/raidstorage/internal/zeowire"
)

// How frames are written. Callers append theirs to out. If nobody writes just now, the
// caller writes all there is, as far as the system takes it without waiting; else who
// writes goes on with it. So many calls at the same time share a write, a single one has
// no other goroutine to wake, and no caller waits for a server that does not read. What
// the system does not take is left to the writer, a goroutine, with a deadline.

const (
	// maxWaiting is how many bytes may wait to be written before callers do.
	maxWaiting = 4 << 20
	// maxDirectWrites is how often a caller writes for others, too, before the writer does.
	maxDirectWrites = 4
	// writeChunk is how many bytes are written before it counts as a sign that they were taken.
	writeChunk = 256 << 10
	// keepAlive is how often an idle connection says something, so that firewalls do
	// not forget it; ZEO's client does the same.
	keepAlive = time.Minute
)

// output is what conn.mu guards of a connection's writing.
type output struct {
	out     *zeowire.Writer // what nobody has taken yet
	spare   *zeowire.Writer // nil while somebody writes
	partial *zeowire.Writer // what the writer is to go on with; spare is nil then
	sent    int             // bytes of rest that are written
	drained chan struct{}   // closed when out was taken; nil: nobody waits
	direct  *netio.Direct   // of who writes; nil: only the writer can
}

// send sends the frames that fill encodes, all at once, and waits for the replies of
// calls from then on. It waits while too much is queued already.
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
		case <-c.done: // nobody makes room any more
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	defer c.mu.Unlock()
	return c.queueLocked(fill, calls)
}

// post is send for the reader and others who must not wait: it is for few bytes.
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
		if c.out.Len() != before { // half of it is queued already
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

// pushLocked writes what is queued, if nobody else does. It does not wait, and gives mu
// up while it writes.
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
			c.failLocked(err)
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

// takeLocked takes what is queued; who does writes it.
func (c *conn) takeLocked() *zeowire.Writer {
	w := c.out
	c.out, c.spare = c.spare, nil
	if c.drained != nil {
		close(c.drained)
		c.drained = nil
	}
	return w
}

// writtenLocked gives back what was taken.
func (c *conn) writtenLocked(w *zeowire.Writer) {
	w.Reset()
	c.spare = w
}

func (c *conn) wakeWriter() {
	select {
	case c.wake <- struct{}{}:
	default: // it is going to look anyway
	}
}

// write is the writer's goroutine; it ends with the connection.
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
			c.fail(err)
			return
		}
	}
}

// writePending writes until nothing is left, unless somebody else does.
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

// flush writes each piece within the timeout: a server that does not read for so long, and is
// not at work on what it was asked for, is dead.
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
		if frames = frames[n:]; len(frames) > 0 { // the system takes the last piece from anybody
			c.chunksWritten.Add(1)
		}
	}
	return nil
}

// asyncCall is a step that writes a call without an answer.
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
