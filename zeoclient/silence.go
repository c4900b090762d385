package zeoclient

import (
	"time"

	"github.com/zeoraid/raidstorage/internal/zeowire"
)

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
