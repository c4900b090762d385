package remote

import (
	"context"
	"encoding/json"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
)

const (
	// maxChunk bounds the bytes of one data message.
	maxChunk = 256 << 10
	// flushInterval is how long bytes wait for further ones, while the backend keeps yielding.
	flushInterval = 50 * time.Millisecond
	// progressInterval is how often the host reports progress that yields no bytes.
	progressInterval = 250 * time.Millisecond
)

// credit is what the leader has granted to one call. See stream.go.
type credit struct {
	bytes   atomic.Int64
	wishes  atomic.Pointer[json.RawMessage] // of the latest grant; nil once they are taken
	granted chan struct{}
}

func newCredit(bytes int) *credit {
	c := &credit{granted: make(chan struct{}, 1)}
	c.bytes.Store(int64(bytes))
	return c
}

// add applies the grant m. It does not block.
func (c *credit) add(m message) {
	c.wishes.Store(&m.With)
	c.bytes.Add(int64(m.Credit))
	signal(c.granted)
}

// streamWriter is the host's end of a stream. After an error, it discards all bytes.
type streamWriter struct {
	handler *rpcHandler
	ctx     context.Context
	credit  *credit
	buf     []byte
	sent    time.Time // of the latest message
	err     error
}

// newStreamWriter returns the writer of req. The progress of a call under its ctx reaches the leader
// as messages without bytes.
func (h *rpcHandler) newStreamWriter(req rpcRequest) *streamWriter {
	var reported atomic.Int64 // in units of progressInterval since start
	start := time.Now()
	ctx := deadline.Observe(req.ctx, func() {
		if now := int64(time.Since(start) / progressInterval); reported.Swap(now) < now {
			_ = h.send(message{Op: msgData}) // readLoop notices a broken connection
		}
	})
	return &streamWriter{handler: h, ctx: ctx, credit: req.credit}
}

// write appends p. It waits whenever the credit is used up, so the host reads no further ahead.
func (w *streamWriter) write(p []byte) {
	for len(p) > 0 && w.err == nil {
		room := int(min(w.credit.bytes.Load(), maxChunk)) - len(w.buf)
		switch {
		case room > 0:
			n := min(room, len(p))
			w.buf, p = append(w.buf, p[:n]...), p[n:]
		case len(w.buf) > 0:
			w.flush()
		default:
			w.awaitCredit()
		}
	}
}

// Write implements io.Writer. Each call is an item.
func (w *streamWriter) Write(p []byte) (int, error) {
	w.write(p)
	return len(p), w.step()
}

func (w *streamWriter) awaitCredit() {
	select {
	case <-w.credit.granted:
	case <-w.ctx.Done():
		w.err = w.ctx.Err()
	case <-w.handler.life.Done():
		w.err = context.Cause(w.handler.life)
	}
}

// flush sends the buffered bytes.
func (w *streamWriter) flush() {
	if w.err == nil {
		w.credit.bytes.Add(-int64(len(w.buf)))
		w.err = w.handler.send(message{Op: msgData, Size: len(w.buf), payload: w.buf})
	}
	w.buf, w.sent = w.buf[:0], time.Now()
}

// step ends an item, and returns the writer's error. The first item is sent at once, because many
// callers need no more.
func (w *streamWriter) step() error {
	if time.Since(w.sent) >= flushInterval {
		w.flush()
	}
	return w.err
}

// end sends the remaining bytes, and returns the result of a call that has ended with err.
func (w *streamWriter) end(err error) error {
	if len(w.buf) > 0 {
		w.flush()
	}
	if w.err != nil {
		return w.err
	}
	return err
}

// takeWishes decodes the arguments of the leader's latest grant into v, if they are new.
func (w *streamWriter) takeWishes(v any) {
	if w.credit.wishes.Load() != nil {
		_ = json.Unmarshal(*w.credit.wishes.Swap(nil), v) // they are only hints
	}
}
