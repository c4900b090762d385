package zeoclient

import (
	"time"

	"github.com/zeoraid/raidstorage/internal/zeowire"
)

// looks is how often, within Options.SilenceTimeout, a connection is looked at and the server
// asked for a sign.
const looks = 3

// listen ends the connection when the server is silent for too long. Only looks count, not time:
// a process that was stopped for a while finds what came meanwhile.
func (c *conn) listen(timeout time.Duration) {
	ticker := time.NewTicker(timeout / looks)
	defer ticker.Stop()
	var last uint64
	for silent := 0; ; silent++ {
		if now := c.heard.Load() + c.taken.Load(); now != last {
			last, silent = now, 0
		}
		if silent == looks {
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
