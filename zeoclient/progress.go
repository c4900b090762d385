package zeoclient

import (
	"context"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// A server of this project reports the progress of long calls; see [zeowire.Progress]. A report restarts
// the timeout of each call of its kind, and that of the caller (rule N1).

// follow makes the server's reports for k count as progress of the call that ctx belongs to.
func (k *call) follow(ctx context.Context) {
	if zeowire.KindOf(k.name) != zeowire.OtherCall {
		k.caller.Store(deadline.ProgressOf(ctx))
	}
}

// progressed handles a report. It ignores kinds that it does not know.
func (c *conn) progressed(args []zeowire.Value) error {
	if len(args) == 0 {
		return violation("malformed progress report")
	}
	kind, _ := args[0].Int()
	var callers []*deadline.Progress
	c.mu.Lock()
	for _, k := range c.calls {
		if of := zeowire.KindOf(k.name); of != zeowire.OtherCall && int64(of) == kind {
			k.progressedAt.Store(int64(time.Since(c.connected)))
			callers = append(callers, k.caller.Load())
		}
	}
	c.mu.Unlock()
	for _, p := range callers {
		p.Report(0)
	}
	return nil
}

// leftAfterProgress returns what is left of the timeout and the extra time of k, counted from the latest
// report for k.
func (c *conn) leftAfterProgress(k *call) time.Duration {
	at := time.Duration(k.progressedAt.Load())
	if at == 0 {
		return 0
	}
	return at + max(c.timeout, k.extraTime) - time.Since(c.connected)
}
