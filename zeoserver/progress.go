package zeoserver

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// progressInterval is the least time from the start of a call to its first report, and between reports.
const progressInterval = 250 * time.Millisecond

// progressSender passes the progress of one kind of calls on to the client, whose timeouts then measure
// silence (rule N1). See [zeowire.Progress].
type progressSender struct {
	ctx     context.Context // for the storage; done when the connection closes
	enabled atomic.Bool
	c       *conn
	kind    zeowire.CallKind
	start   time.Time
	due     atomic.Int64 // of the next report, in ns since start
}

func (p *progressSender) init(c *conn, kind zeowire.CallKind) {
	p.c = c
	p.kind = kind
	p.start = time.Now()
	p.ctx = deadline.Observe(c.ctx, p.send)
}

// begin marks the start of a call, so that a short one sends nothing. It returns the call's context.
func (p *progressSender) begin() context.Context {
	if p.enabled.Load() {
		p.due.Store(int64(time.Since(p.start) + progressInterval))
	}
	return p.ctx
}

func (p *progressSender) send() {
	if !p.enabled.Load() {
		return
	}
	now, due := int64(time.Since(p.start)), p.due.Load()
	if now >= due && p.due.CompareAndSwap(due, now+int64(progressInterval)) {
		p.c.out.send(func(w *zeowire.Writer) error {
			return w.Message(zeowire.AsyncCall(zeowire.Progress, zeowire.Int(int64(p.kind))))
		})
	}
}

// enableProgress implements [zeowire.Progress].
func (c *conn) enableProgress(k call, _ *arguments) error {
	c.votes.enabled.Store(true)
	c.finishes.enabled.Store(true)
	c.scans.enabled.Store(true)
	k.reply(zeowire.None())
	return nil
}
